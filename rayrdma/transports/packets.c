/* The Python extension module `packets`. `packets.pyi` documents it. */

#include <errno.h>
#include <sched.h>
#include <stddef.h>
#include <sys/socket.h>

#include "python_abi.h"

enum { MAX_PACKET_BYTES = 1 << 17 };

static PyObject *fileno_name;
static char received[MAX_PACKET_BYTES]; /* the GIL protects it */

static PyObject *none(void) { return Py_BuildValue(""); }

/* Return a socket's descriptor. That of a closed socket is -1, so the caller must check for an exception. */
static int descriptor_of(PyObject *socket) {
    PyObject *number = PyObject_CallMethodObjArgs(socket, fileno_name, NULL);
    int descriptor = number ? PyLong_AsLongLong(number) : -1;
    Py_DecRef(number);
    return descriptor;
}

static PyObject *send_packet(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    char *start;
    ptrdiff_t size;
    int descriptor = count == 2 ? descriptor_of(arguments[0]) : PyErr_BadArgument();
    if (PyErr_Occurred() || PyBytes_AsStringAndSize(arguments[1], &start, &size))
        return NULL;
    size = send(descriptor, start, size, MSG_DONTWAIT | MSG_NOSIGNAL);
    return size < 0 ? PyErr_SetFromErrno(PyExc_OSError) : PyLong_FromLongLong(size);
}

static PyObject *receive_packet(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    int descriptor = count == 1 ? descriptor_of(arguments[0]) : PyErr_BadArgument();
    if (PyErr_Occurred())
        return NULL;
    ptrdiff_t size = recv(descriptor, received, sizeof received, MSG_DONTWAIT);
    if (size < 0 && errno == EAGAIN)
        return none();
    return size < 0 ? PyErr_SetFromErrno(PyExc_OSError) : PyBytes_FromStringAndSize(received, size);
}

static PyObject *yield_cpu(PyObject *module, PyObject *const *arguments, ptrdiff_t count) {
    void *thread = PyEval_SaveThread();
    sched_yield();
    PyEval_RestoreThread(thread);
    return none();
}

static PyMethodDef methods[] = {
    {"send_packet", send_packet, METH_FASTCALL, NULL},
    {"receive_packet", receive_packet, METH_FASTCALL, NULL},
    {"yield_cpu", yield_cpu, METH_FASTCALL, NULL},
    {0},
};

static PyModuleDef definition = {.references = 1, .name = "packets", .methods = methods};

PyObject *PyInit_packets(void) {
    fileno_name = PyUnicode_InternFromString("fileno");
    return fileno_name ? PyModuleDef_Init(&definition) : NULL;
}
