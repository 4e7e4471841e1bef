/* Walks a value and refines the colours of its parts, as digest.py describes. digest_kernel.pyi has the interface.

   Digests are stored, so every hashed byte is fixed. tests/framework/core/serde/reference_digest.py states the same
   algorithm in Python. A function that returns a bool returns false if it has set an exception. */

#include <stdbool.h>
#include <stdlib.h>

#include "../../../transports/python_abi.h"
#include "blake2b.h"

/* More of the stable ABI. */
struct _object {
    ptrdiff_t references;
    PyObject *type;
};
extern PyObject PyBool_Type, PyBytes_Type, PyComplex_Type, PyDict_Type, PyFloat_Type, PyFrozenSet_Type, PyList_Type,
    PyLong_Type, PySet_Type, PyTuple_Type, PyUnicode_Type, _Py_NoneStruct, _Py_TrueStruct;
extern void Py_IncRef(PyObject *object);
extern int PyArg_ParseTuple(PyObject *tuple, const char *format, ...);
extern char *PyBytes_AsString(PyObject *bytes);
extern PyObject *PyDict_New(void);
extern PyObject *PyDict_GetItemWithError(PyObject *dict, PyObject *key);
extern int PyDict_Next(PyObject *dict, ptrdiff_t *position, PyObject **key, PyObject **value);
extern int PyDict_SetItem(PyObject *dict, PyObject *key, PyObject *value);
extern void PyErr_Clear(void);
extern PyObject *PyErr_NoMemory(void);
extern double PyFloat_AsDouble(PyObject *number);
extern PyObject *PyList_New(ptrdiff_t size);
extern int PyList_Append(PyObject *list, PyObject *item);
extern PyObject *PyList_GetItem(PyObject *list, ptrdiff_t index);
extern int PyList_Sort(PyObject *list);
extern long long PyLong_AsLongLongAndOverflow(PyObject *number, int *overflow);
extern PyObject *PyMarshal_WriteObjectToString(PyObject *value, int version);
extern PyObject *PyObject_CallFunctionObjArgs(PyObject *function, ...);
extern ptrdiff_t PyObject_Size(PyObject *container);
extern PyObject *PySequence_List(PyObject *iterable);
extern int PySet_Contains(PyObject *set, PyObject *key);
extern PyObject *PyTuple_GetItem(PyObject *tuple, ptrdiff_t index);
extern const char *PyUnicode_AsUTF8AndSize(PyObject *text, ptrdiff_t *size);

#define NONE (&_Py_NoneStruct)

enum {
    MARSHAL_VERSION = 2,
    ITEMS_PER_CHUNK = 100,
    STEPS_PER_PAUSE = 4096,
    MIN_BYTES_WITHOUT_GIL = 1 << 20,
    MIN_CAPACITY = 8, /* every write to a tiny state has a digest, and small blocks are quick to allocate */
};

/* A first colour is an unsigned 64-bit number, and a mixed one is a signed one. They are compared and added by value. */
typedef __int128 Colour;

typedef struct {
    PyObject *object; /* a strong reference, so that no temporary's address is used twice */
    uint64_t first_colour;
    uint32_t link_count;
    bool is_unordered;
} Part;

typedef struct {
    PyObject *opener, *names_if_plain, *special_attributes, *replace_bytes, *pause;
    PyObject *names_by_class; /* the results of names_if_plain */

    Part *parts; /* in breadth-first order */
    size_t part_count, part_capacity;
    uint32_t *table; /* a hash table of the parts' indexes plus 1, with 2 * part_capacity slots */
    uint32_t *links; /* the indexes of the parts in the first part, then of those in the second, and so on */
    size_t link_count, link_capacity;
    size_t item_count, byte_count, steps;

    /* The part that is being hashed. */
    Blake2b hash;
    const char *tag;
    char sequence_code;
    bool is_unordered;
    size_t length, position;
} Walk;

static PyObject *getstate_name;

/* Count some work. Now and then enter the interpreter, which switches threads and raises pending exceptions. */
static inline bool step(Walk *walk, size_t steps) {
    walk->steps += steps;
    if (walk->steps < STEPS_PER_PAUSE)
        return true;
    walk->steps = 0;
    PyObject *result = PyObject_CallFunctionObjArgs(walk->pause, NULL);
    Py_DecRef(result);
    return result != NULL;
}

static bool no_memory(void) {
    PyErr_NoMemory();
    return false;
}

/* ---- The graph of parts ---- */

static size_t first_slot(const Walk *walk, uint64_t key) {
    return key * 0x9e3779b97f4a7c15 >> __builtin_clzll(walk->part_capacity);
}

static size_t next_slot(const Walk *walk, size_t slot) {
    return (slot + 1) & (2 * walk->part_capacity - 1);
}

/* Return the table's slot that has this object, or the empty one where it belongs. */
static uint32_t *slot_of(const Walk *walk, PyObject *object) {
    size_t slot = first_slot(walk, (uintptr_t)object);
    while (walk->table[slot] && walk->parts[walk->table[slot] - 1].object != object)
        slot = next_slot(walk, slot);
    return &walk->table[slot];
}

static bool grow_parts(Walk *walk) {
    size_t capacity = walk->part_capacity ? 2 * walk->part_capacity : MIN_CAPACITY;
    Part *parts = capacity < UINT32_MAX ? realloc(walk->parts, capacity * sizeof *parts) : NULL;
    if (!parts)
        return no_memory();
    walk->parts = parts;
    walk->part_capacity = capacity;
    free(walk->table);
    walk->table = calloc(2 * capacity, sizeof *walk->table);
    if (!walk->table)
        return no_memory();
    for (size_t index = 0; index < walk->part_count; index++) {
        *slot_of(walk, parts[index].object) = index + 1;
        if (!step(walk, 1))
            return false;
    }
    return true;
}

/* Find the index of a part, and add the part if it is new. */
static bool find_part(Walk *walk, PyObject *object, uint32_t *index) {
    if (walk->part_count == walk->part_capacity && !grow_parts(walk))
        return false;
    uint32_t *slot = slot_of(walk, object);
    if (!*slot) {
        Py_IncRef(object);
        walk->parts[walk->part_count++] = (Part){.object = object};
        *slot = walk->part_count;
    }
    *index = *slot - 1;
    return true;
}

static bool add_link(Walk *walk, PyObject *object) {
    if (walk->link_count == walk->link_capacity) {
        size_t capacity = 2 * walk->link_capacity + MIN_CAPACITY;
        uint32_t *links = capacity < UINT32_MAX ? realloc(walk->links, capacity * sizeof *links) : NULL;
        if (!links)
            return no_memory();
        walk->links = links;
        walk->link_capacity = capacity;
    }
    return find_part(walk, object, &walk->links[walk->link_count++]);
}

/* ---- Scalars, as marshal writes them ---- */

typedef struct {
    char head[16];
    size_t head_bytes;
    const char *body;
    ptrdiff_t body_bytes;
    PyObject *owner; /* of the body, if that is not the scalar itself; the caller releases it */
} Encoded;

static inline bool is_scalar(PyObject *item) {
    PyObject *type = item->type;
    return type == &PyUnicode_Type || type == &PyLong_Type || type == &PyFloat_Type || type == &PyBytes_Type ||
           type == &PyBool_Type || item == NONE || type == &PyComplex_Type;
}

static inline bool set_head(Encoded *encoded, char code, const void *bytes, size_t size) {
    encoded->head[0] = code;
    memcpy(encoded->head + 1, bytes, size);
    encoded->head_bytes = 1 + size;
    return true;
}

/* Encode an integer: in 32 bits if it fits, and otherwise as a signed count of digits of 15 bits. */
static bool encode_integer(long long number, Encoded *encoded) {
    if (number == (int32_t)number)
        return set_head(encoded, 'i', &number, 4);
    struct {
        int32_t signed_count;
        uint16_t digits[5];
    } large;
    int count = 0;
    for (uint64_t rest = number < 0 ? -(uint64_t)number : (uint64_t)number; rest; rest >>= 15)
        large.digits[count++] = rest & 0x7fff;
    large.signed_count = number < 0 ? -count : count;
    return set_head(encoded, 'l', &large, 4 + 2 * count);
}

static inline bool encode(PyObject *scalar, Encoded *encoded) {
    PyObject *type = scalar->type;
    *encoded = (Encoded){.body = ""};
    if (type == &PyUnicode_Type) {
        encoded->body = PyUnicode_AsUTF8AndSize(scalar, &encoded->body_bytes);
        if (encoded->body && encoded->body_bytes <= INT32_MAX)
            return set_head(encoded, 'u', &encoded->body_bytes, 4);
        PyErr_Clear(); /* marshal accepts lone surrogates */
    } else if (type == &PyLong_Type) {
        int overflows;
        long long number = PyLong_AsLongLongAndOverflow(scalar, &overflows);
        if (!overflows)
            return encode_integer(number, encoded);
    } else if (type == &PyFloat_Type) {
        double number = PyFloat_AsDouble(scalar);
        return set_head(encoded, 'g', &number, 8);
    } else if (type == &PyBytes_Type) {
        PyBytes_AsStringAndSize(scalar, (char **)&encoded->body, &encoded->body_bytes);
        if (encoded->body_bytes <= INT32_MAX)
            return set_head(encoded, 's', &encoded->body_bytes, 4);
    } else if (type != &PyComplex_Type) {
        return set_head(encoded, scalar == NONE ? 'N' : scalar == &_Py_TrueStruct ? 'T' : 'F', "", 0);
    }
    /* Rare values are left to marshal, which is slower because it allocates and calls the audit hooks. */
    encoded->owner = PyMarshal_WriteObjectToString(scalar, MARSHAL_VERSION);
    return encoded->owner && !PyBytes_AsStringAndSize(encoded->owner, (char **)&encoded->body, &encoded->body_bytes);
}

static bool append_encoded(PyObject *list, PyObject *scalar) {
    Encoded encoded;
    if (!encode(scalar, &encoded))
        return false;
    PyObject *bytes = PyBytes_FromStringAndSize(NULL, encoded.head_bytes + encoded.body_bytes);
    if (bytes) {
        char *start = PyBytes_AsString(bytes);
        memcpy(start, encoded.head, encoded.head_bytes);
        memcpy(start + encoded.head_bytes, encoded.body, encoded.body_bytes);
    }
    bool ok = bytes && !PyList_Append(list, bytes);
    Py_DecRef(bytes);
    Py_DecRef(encoded.owner);
    return ok;
}

static bool hash_scalar(Walk *walk, PyObject *scalar) {
    Encoded encoded;
    if (!encode(scalar, &encoded))
        return false;
    void *thread = encoded.body_bytes >= MIN_BYTES_WITHOUT_GIL ? PyEval_SaveThread() : NULL;
    blake2b_update(&walk->hash, encoded.head, encoded.head_bytes);
    blake2b_update(&walk->hash, encoded.body, encoded.body_bytes);
    if (thread)
        PyEval_RestoreThread(thread);
    if (encoded.owner)
        Py_DecRef(encoded.owner);
    return step(walk, encoded.body_bytes / BLOCK_BYTES);
}

/* ---- A part's first colour: the hash of a marshalled (tag, items) for each chunk of its content ---- */

static inline void hash_header(Walk *walk, char code, uint32_t size) {
    char header[5] = {code};
    memcpy(header + 1, &size, 4);
    blake2b_update(&walk->hash, header, sizeof header);
}

static void start_chunk(Walk *walk) {
    size_t remaining = walk->length - walk->position;
    size_t tag_bytes = strlen(walk->tag);
    hash_header(walk, '(', 2);
    hash_header(walk, 'u', tag_bytes);
    blake2b_update(&walk->hash, walk->tag, tag_bytes);
    hash_header(walk, walk->sequence_code, remaining < ITEMS_PER_CHUNK ? remaining : ITEMS_PER_CHUNK);
}

static void start_part(Walk *walk, const char *tag, char sequence_code, size_t length) {
    walk->tag = tag;
    walk->is_unordered = !strcmp(tag, "set");
    walk->sequence_code = sequence_code;
    walk->length = length;
    walk->position = 0;
    blake2b_start(&walk->hash);
    start_chunk(walk);
}

static bool is_replaced(const Walk *walk, PyObject *item) {
    return item->type == &PyBytes_Type && walk->replace_bytes != NONE;
}

static bool add_item(Walk *walk, PyObject *item) {
    if (walk->position && walk->position % ITEMS_PER_CHUNK == 0)
        start_chunk(walk);
    walk->position++;
    bool ok;
    Py_IncRef(item); /* another thread may remove it from its container meanwhile */
    if (is_replaced(walk, item)) {
        PyObject *replacement = PyObject_CallFunctionObjArgs(walk->replace_bytes, item, NULL);
        ok = replacement && hash_scalar(walk, replacement);
        Py_DecRef(replacement);
    } else if (is_scalar(item)) {
        ok = hash_scalar(walk, item);
    } else {
        blake2b_update(&walk->hash, ".", 1); /* Ellipsis stands for an inner part */
        ok = add_link(walk, item);
    }
    Py_DecRef(item);
    return ok && step(walk, 1);
}

/* Add the items of a list or a tuple. */
static bool add_items(Walk *walk, PyObject *items) {
    for (ptrdiff_t index = 0; index < PyObject_Size(items); index++) {
        PyObject *item = items->type == &PyTuple_Type ? PyTuple_GetItem(items, index) : PyList_GetItem(items, index);
        if (!item || !add_item(walk, item))
            return false;
    }
    return !PyErr_Occurred();
}

static bool add_keys_and_values(Walk *walk, PyObject *dict) {
    PyObject *item;
    for (ptrdiff_t position = 0; PyDict_Next(dict, &position, &item, NULL);)
        if (!add_item(walk, item))
            return false;
    for (ptrdiff_t position = 0; PyDict_Next(dict, &position, NULL, &item);)
        if (!add_item(walk, item))
            return false;
    return true;
}

static bool hash_sequence(Walk *walk, const char *tag, PyObject *items) {
    ptrdiff_t length = PyObject_Size(items);
    /* A tuple is marshalled as a list if any of its items is substituted. */
    bool is_tuple = items->type == &PyTuple_Type;
    for (ptrdiff_t index = 0; is_tuple && index < length; index++) {
        PyObject *item = PyTuple_GetItem(items, index);
        is_tuple = is_scalar(item) && !is_replaced(walk, item);
    }
    start_part(walk, tag, is_tuple ? '(' : '[', length);
    return length >= 0 && add_items(walk, items);
}

static bool hash_with_opener(Walk *walk, PyObject *part) {
    const char *tag;
    PyObject *content;
    PyObject *opened = PyObject_CallFunctionObjArgs(walk->opener, part, NULL);
    bool ok = opened && PyArg_ParseTuple(opened, "sO", &tag, &content) && hash_sequence(walk, tag, content);
    Py_DecRef(opened);
    return ok;
}

/* ---- Plain parts, which are opened here exactly as decompose_part opens them ---- */

static bool hash_set(Walk *walk, PyObject *set) {
    PyObject *members = PySequence_List(set);
    PyObject *content = members ? PyList_New(0) : NULL;
    bool ok = content != NULL;
    ptrdiff_t length = ok ? PyObject_Size(members) : 0;
    for (ptrdiff_t index = 0; ok && index < length; index++) {
        PyObject *member = PyList_GetItem(members, index);
        ok = !is_scalar(member) || (append_encoded(content, member) && step(walk, 1));
    }
    ok = ok && !PyList_Sort(content);
    for (ptrdiff_t index = 0; ok && index < length; index++) {
        PyObject *member = PyList_GetItem(members, index);
        ok = is_scalar(member) || !PyList_Append(content, member);
    }
    ok = ok && hash_sequence(walk, "set", content);
    Py_DecRef(content);
    Py_DecRef(members);
    return ok;
}

/* Return a borrowed reference to names_if_plain(type). */
static PyObject *names_of(Walk *walk, PyObject *type) {
    PyObject *names = PyDict_GetItemWithError(walk->names_by_class, type);
    if (names || PyErr_Occurred())
        return names;
    names = PyObject_CallFunctionObjArgs(walk->names_if_plain, type, NULL);
    bool ok = names && !PyDict_SetItem(walk->names_by_class, type, names);
    Py_DecRef(names);
    return ok ? names : NULL;
}

static bool has_only_ordinary_names(const Walk *walk, PyObject *attributes) {
    PyObject *name;
    for (ptrdiff_t position = 0; PyDict_Next(attributes, &position, &name, NULL);)
        if (name->type != &PyUnicode_Type || PySet_Contains(walk->special_attributes, name))
            return false;
    return true;
}

static bool hash_instance(Walk *walk, PyObject *part) {
    PyObject *names = names_of(walk, part->type);
    ptrdiff_t name_count = names ? PyObject_Size(names) : -1;
    if (name_count <= 0)
        return name_count == 0 && hash_with_opener(walk, part);
    PyObject *state = PyObject_CallMethodObjArgs(part, getstate_name, NULL);
    if (!state)
        return false;
    bool ok;
    if (state->type == &PyDict_Type && has_only_ordinary_names(walk, state)) {
        start_part(walk, "object", '[', name_count + 2 * PyObject_Size(state));
        ok = add_items(walk, names) && add_keys_and_values(walk, state);
    } else if (state->type == &PyTuple_Type || state->type == &PyList_Type) { /* the class has slots */
        start_part(walk, "object", '[', name_count + 1);
        ok = add_items(walk, names) && add_item(walk, state);
    } else {
        ok = hash_with_opener(walk, part);
    }
    Py_DecRef(state);
    return ok;
}

static bool hash_part(Walk *walk, PyObject *part) {
    PyObject *type = part->type;
    if (walk->names_if_plain == NONE)
        return hash_with_opener(walk, part);
    if (type == &PyList_Type || type == &PyTuple_Type)
        return hash_sequence(walk, type == &PyList_Type ? "list" : "tuple", part);
    if (type == &PySet_Type || type == &PyFrozenSet_Type)
        return hash_set(walk, part);
    if (type != &PyDict_Type)
        return hash_instance(walk, part);
    start_part(walk, "dict", '[', 2 * PyObject_Size(part));
    return add_keys_and_values(walk, part);
}

static bool find_first_colours(Walk *walk, PyObject *root) {
    uint32_t index;
    if (!find_part(walk, root, &index))
        return false;
    for (; index < walk->part_count; index++) { /* the loop adds parts, which may move the array */
        size_t links_before = walk->link_count;
        if (!hash_part(walk, walk->parts[index].object) || !step(walk, 1))
            return false;
        Part *part = &walk->parts[index];
        part->first_colour = blake2b_finish(&walk->hash);
        part->link_count = walk->link_count - links_before;
        part->is_unordered = walk->is_unordered;
        walk->item_count += walk->length;
        walk->byte_count += walk->hash.total_bytes;
    }
    return true;
}

/* ---- Refinement ---- */

/* Return CPython's hash() of an integer: its remainder modulo 2**61 - 1, with its sign. */
static inline int64_t integer_hash(Colour number) {
    const uint64_t modulus = (1ULL << 61) - 1;
    Colour magnitude = number < 0 ? -number : number;
    int64_t remainder = (uint64_t)((magnitude & modulus) + (magnitude >> 61)) % modulus;
    int64_t hash = number < 0 ? -remainder : remainder;
    return hash == -1 ? -2 : hash;
}

/* Return CPython's hash() of a tuple of integers, which is a variant of xxHash. */
static int64_t tuple_hash(const Colour *numbers, size_t count) {
    const uint64_t prime1 = 11400714785074694791ULL, prime2 = 14029467366897019727ULL, prime5 = 2870177450012600261ULL;
    uint64_t hash = prime5;
    for (size_t index = 0; index < count; index++)
        hash = rotate_right(hash + integer_hash(numbers[index]) * prime2, 33) * prime1;
    hash += count ^ prime5 ^ 3527539;
    return hash == UINT64_MAX ? 1546275796 : hash;
}

static int compare_colours(const void *left, const void *right) {
    Colour difference = *(const Colour *)left - *(const Colour *)right;
    return (difference > 0) - (difference < 0);
}

/* Count and add up the distinct colours. This overwrites the table, which the finished walk no longer needs. */
static size_t count_distinct(Walk *walk, const Colour *colours, Colour *sum) {
    size_t count = 0;
    *sum = 0;
    memset(walk->table, 0, 2 * walk->part_capacity * sizeof *walk->table);
    for (size_t index = 0; index < walk->part_count; index++) {
        size_t slot = first_slot(walk, colours[index]);
        while (walk->table[slot] && colours[walk->table[slot] - 1] != colours[index])
            slot = next_slot(walk, slot);
        if (!walk->table[slot]) {
            walk->table[slot] = index + 1;
            *sum += colours[index];
            count++;
        }
    }
    return count;
}

/* Mix each part's first colour with the previous colours of the parts in it. */
static void mix_colours(const Walk *walk, const Colour *previous, Colour *colours, Colour *scratch) {
    const uint32_t *link = walk->links;
    for (size_t index = 0; index < walk->part_count; index++) {
        const Part *part = &walk->parts[index];
        if (!part->link_count)
            continue;
        scratch[0] = part->first_colour;
        for (size_t position = 1; position <= part->link_count; position++)
            scratch[position] = previous[*link++];
        if (part->is_unordered)
            qsort(scratch + 1, part->link_count, sizeof *scratch, compare_colours);
        colours[index] = tuple_hash(scratch, 1 + part->link_count);
    }
}

static bool refine(Walk *walk, long long max_rounds, uint64_t *digest) {
    size_t count = walk->part_count;
    size_t bytes = (2 * count + 1 + walk->link_count) * sizeof(Colour);
    Colour *colours = malloc(bytes);
    if (!colours)
        return no_memory();
    Colour *previous = colours + count, *scratch = previous + count, sum;
    void *thread = bytes >= MIN_BYTES_WITHOUT_GIL ? PyEval_SaveThread() : NULL;
    for (size_t index = 0; index < count; index++)
        colours[index] = walk->parts[index].first_colour;
    size_t distinct = count_distinct(walk, colours, &sum), distinct_before = 0;
    for (long long round = 0; round < max_rounds && distinct > distinct_before; round++) {
        memcpy(previous, colours, count * sizeof *colours);
        mix_colours(walk, previous, colours, scratch);
        distinct_before = distinct;
        distinct = count_distinct(walk, colours, &sum);
    }
    *digest = tuple_hash((Colour[]){colours[0], sum}, 2);
    free(colours);
    if (thread)
        PyEval_RestoreThread(thread);
    return true;
}

/* ---- The module ---- */

static PyObject *digest_parts(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    long long max_rounds = count == 7 ? PyLong_AsLongLong(arguments[6]) : PyErr_BadArgument();
    if (PyErr_Occurred())
        return NULL;
    Walk walk = {
        .opener = arguments[1],
        .names_if_plain = arguments[2],
        .special_attributes = arguments[3],
        .replace_bytes = arguments[4],
        .pause = arguments[5],
        .names_by_class = PyDict_New(),
    };
    uint64_t digest = 0;
    bool ok = walk.names_by_class && find_first_colours(&walk, arguments[0]) && refine(&walk, max_rounds, &digest);
    for (size_t index = 0; index < walk.part_count; index++)
        Py_DecRef(walk.parts[index].object);
    Py_DecRef(walk.names_by_class);
    free(walk.parts);
    free(walk.table);
    free(walk.links);
    return ok ? Py_BuildValue("Knnn", digest, walk.part_count, walk.item_count, walk.byte_count) : NULL;
}

static PyMethodDef methods[] = {{"digest_parts", digest_parts, METH_FASTCALL, NULL}, {0}};

static PyModuleDef definition = {.references = 1, .name = "digest_kernel", .methods = methods};

PyObject *PyInit_digest_kernel(void) {
    getstate_name = PyUnicode_InternFromString("__getstate__");
    return getstate_name ? PyModuleDef_Init(&definition) : NULL;
}
