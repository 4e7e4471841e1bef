/* The part of Python's stable ABI that the transports' extensions use. They therefore build without Python's headers,
   and work with Python 3.11 and later. */

#include <stddef.h>

typedef struct _object PyObject;
typedef PyObject *Method(PyObject *module, PyObject *const *arguments, ptrdiff_t count);

typedef struct {
    const char *name;
    Method *function;
    int flags;
    const char *doc;
} PyMethodDef;

typedef struct {
    ptrdiff_t references;
    void *type, *initialise;
    ptrdiff_t index;
    void *copy;
    const char *name, *doc;
    ptrdiff_t size;
    PyMethodDef *methods;
    void *slots, *traverse, *clear, *free;
} PyModuleDef;

enum { METH_FASTCALL = 0x80 };

extern PyObject *PyCFunction_NewEx(PyMethodDef *method, PyObject *self, PyObject *module);
extern PyObject *PyModuleDef_Init(PyModuleDef *definition);
extern long long PyLong_AsLongLong(PyObject *number);
extern PyObject *PyLong_FromLongLong(long long number);
extern char *PyByteArray_AsString(PyObject *array);
extern int PyBytes_AsStringAndSize(PyObject *bytes, char **start, ptrdiff_t *size);
extern PyObject *PyBytes_FromStringAndSize(const char *start, ptrdiff_t size);
extern PyObject *PyUnicode_InternFromString(const char *text);
extern PyObject *PyObject_CallMethodObjArgs(PyObject *object, PyObject *name, ...);
extern void Py_DecRef(PyObject *object);
extern int PyErr_BadArgument(void);
extern PyObject *PyErr_Occurred(void);
extern PyObject *PyErr_SetFromErrno(PyObject *type);
extern PyObject *Py_BuildValue(const char *format, ...);
extern void *PyEval_SaveThread(void);
extern void PyEval_RestoreThread(void *state);
extern PyObject *PyExc_OSError;
