/* The Python extension module `compiled`, which exposes the functions of `kernels.c`. `compiled.pyi` documents them. */

#include "../python_abi.h"
#include "kernels.c"

typedef struct {
    char *start;
    ptrdiff_t size;
} Bytes;

static Word context_of(PyObject *const *arguments) {
    return (Word)PyByteArray_AsString(arguments[0]);
}

/* Return the bytes that were read into the context or, if `length` is negative, the outcome code. */
static PyObject *answer(Word context, Word length) {
    if (length < 0)
        return PyLong_FromLongLong(-length);
    return PyBytes_FromStringAndSize((char *)(context + RESULT), length);
}

static PyObject *write(PyObject *bound_to, PyObject *const *arguments, ptrdiff_t count) {
    Word context = context_of(&bound_to);
    Bytes payload;
    if (PyBytes_AsStringAndSize(arguments[1], &payload.start, &payload.size))
        return NULL;
    if (payload.size > peek(context + LIMIT))
        return PyLong_FromLongLong(-payload.size);
    return PyLong_FromLongLong(
        write_all(context, PyLong_AsLongLong(arguments[0]), (Word)payload.start, payload.size));
}

static PyObject *writer(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    static PyMethodDef method = {"write", write, METH_FASTCALL, NULL};
    return PyCFunction_NewEx(&method, arguments[0], NULL);
}

static PyObject *changes(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    return PyLong_FromLongLong(count_changes(context_of(arguments)));
}

static PyObject *read(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    Word context = context_of(arguments);
    return answer(context, read_first(context, PyLong_AsLongLong(arguments[1])));
}

static PyObject *compare_and_swap(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    Word context = context_of(arguments);
    Bytes expected = {NULL, -NEVER_WRITTEN}, payload;
    if (PyBytes_AsStringAndSize(arguments[count - 1], &payload.start, &payload.size))
        return NULL;
    if (count == 4 && PyBytes_AsStringAndSize(arguments[2], &expected.start, &expected.size))
        return NULL;
    if (payload.size > peek(context + LIMIT))
        return PyLong_FromLongLong(-payload.size);
    return answer(context, compare_and_swap_first(context, PyLong_AsLongLong(arguments[1]), (Word)expected.start,
                                                  expected.size, (Word)payload.start, payload.size));
}

static PyObject *read_permission(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    Word context = context_of(arguments);
    return answer(context, read_permission_first(context));
}

static PyObject *change_permission(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    Bytes rights;
    if (PyBytes_AsStringAndSize(arguments[2], &rights.start, &rights.size))
        return NULL;
    return PyLong_FromLongLong(change_permission_first(
        context_of(arguments), PyLong_AsLongLong(arguments[1]), (Word)rights.start, rights.size));
}

static PyObject *crash(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    crash_memory(PyLong_AsLongLong(arguments[0]), PyLong_AsLongLong(arguments[1]));
    return PyLong_FromLongLong(DONE);
}

static PyMethodDef methods[] = {
    {"writer", writer, METH_FASTCALL, NULL},
    {"changes", changes, METH_FASTCALL, NULL},
    {"read", read, METH_FASTCALL, NULL},
    {"compare_and_swap", compare_and_swap, METH_FASTCALL, NULL},
    {"read_permission", read_permission, METH_FASTCALL, NULL},
    {"change_permission", change_permission, METH_FASTCALL, NULL},
    {"crash", crash, METH_FASTCALL, NULL},
    {0},
};

static PyModuleDef definition = {.references = 1, .name = "compiled", .methods = methods};

PyObject *PyInit_compiled(void) {
    return PyModuleDef_Init(&definition);
}
