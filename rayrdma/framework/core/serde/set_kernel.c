/* The inner loop of sets.py. set_kernel.pyi has the interface. */

#include <stdbool.h>

#include "../../../transports/python_abi.h"

/* More of the stable ABI. */
struct _object {
    ptrdiff_t references;
    PyObject *type;
};
typedef int Visit(PyObject *part, void *context);
typedef int Traverse(PyObject *container, Visit *visit, void *context);
enum { TRAVERSE_SLOT = 71 };
extern PyObject PySet_Type, _Py_NoneStruct;
extern void PyErr_Clear(void);
extern PyObject *PyList_New(ptrdiff_t size);
extern int PyList_Append(PyObject *list, PyObject *item);
extern PyObject *PyList_GetItem(PyObject *list, ptrdiff_t index);
extern ptrdiff_t PyList_Size(PyObject *list);
extern PyObject *PyLong_FromVoidPtr(void *address);
extern int PyObject_GC_IsTracked(PyObject *object);
extern PyObject *PyObject_GenericGetAttr(PyObject *object, PyObject *name);
extern PyObject *PyObject_GetItem(PyObject *mapping, PyObject *key);
extern int PyObject_IsTrue(PyObject *object);
extern int PySet_Add(PyObject *set, PyObject *key);
extern ptrdiff_t PySet_Size(PyObject *set);
extern void *PyType_GetSlot(PyObject *type, int slot);

typedef struct {
    PyObject *rules, *seen, *sets, *next_level;
    ptrdiff_t room;
    PyObject *container, *skipped; /* the part that is being opened, and one of its parts or NULL */
} Search;

/* Return 1 if a part is seen for the first time, 0 if not, and -1 after an error. */
static int is_new(Search *search, PyObject *part) {
    if (part->references == 1) /* only this container has it, and no container is opened twice */
        return 1;
    ptrdiff_t known = PySet_Size(search->seen);
    PyObject *address = PyLong_FromVoidPtr(part);
    bool ok = address && !PySet_Add(search->seen, address);
    Py_DecRef(address);
    return ok ? PySet_Size(search->seen) > known : -1;
}

/* This must run no Python code, which could change the container. */
static int visit(PyObject *part, void *context) {
    Search *search = context;
    bool is_set = part->type == &PySet_Type;
    if (part == search->skipped || part == search->container->type)
        return 0;
    if (!is_set && (search->room <= 0 || !PyObject_GC_IsTracked(part)))
        return 0;
    int novelty = is_new(search, part);
    if (novelty <= 0)
        return novelty;
    if (is_set && PyList_Append(search->sets, part))
        return -1;
    return search->room-- > 0 ? PyList_Append(search->next_level, part) : 0;
}

static bool open_part(Search *search, PyObject *part) {
    PyObject *rule = PyObject_GetItem(search->rules, part->type);
    bool ok = rule != NULL;
    if (ok && rule != &_Py_NoneStruct && PyObject_GC_IsTracked(part)) {
        search->container = part;
        search->skipped = PyObject_IsTrue(rule) ? PyObject_GenericGetAttr(part, rule) : NULL;
        PyErr_Clear(); /* an instance that is not initialized lacks the attribute */
        Traverse *traverse = PyType_GetSlot(part->type, TRAVERSE_SLOT);
        ok = !traverse || !traverse(part, visit, search);
        Py_DecRef(search->skipped);
    }
    Py_DecRef(rule);
    return ok;
}

static PyObject *open_level(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    long long room = count == 5 ? PyLong_AsLongLong(arguments[4]) : PyErr_BadArgument();
    ptrdiff_t length = PyErr_Occurred() ? -1 : PyList_Size(arguments[0]);
    if (length < 0)
        return NULL;
    Search search = {arguments[1], arguments[2], arguments[3], PyList_New(0), room};
    bool ok = search.next_level != NULL;
    for (ptrdiff_t index = 0; ok && index < length; index++)
        ok = open_part(&search, PyList_GetItem(arguments[0], index));
    if (ok)
        return search.next_level;
    Py_DecRef(search.next_level);
    return NULL;
}

static PyMethodDef methods[] = {{"open_level", open_level, METH_FASTCALL, NULL}, {0}};

static PyModuleDef definition = {.references = 1, .name = "set_kernel", .methods = methods};

PyObject *PyInit_set_kernel(void) {
    return PyModuleDef_Init(&definition);
}
