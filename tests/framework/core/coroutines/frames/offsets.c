/* Prints the fields of `layout.Offsets`, as the headers of CPython define them. */
#define Py_BUILD_CORE_MODULE
#include <Python.h>
#include <internal/pycore_code.h>
#include <internal/pycore_frame.h>
#if PY_VERSION_HEX >= 0x030E0000
#include <internal/pycore_interpframe.h>
#include <internal/pycore_genobject.h>
#define TOP stackpointer
#else
#define TOP stacktop
#endif
#if PY_VERSION_HEX >= 0x030D0000
#define INSTRUCTION instr_ptr
#else
#define INSTRUCTION prev_instr
#endif
#if PY_VERSION_HEX >= 0x030C0000
#define FUNCTION f_funcobj
#else
#define FUNCTION f_func
#endif
#include <stddef.h>
#define IN_FRAME(field) (offsetof(PyGenObject, gi_iframe) + offsetof(_PyInterpreterFrame, field))

int main(void) {
    printf("%zu %zu ", offsetof(PyGenObject, gi_exc_state.exc_value), offsetof(PyGenObject, gi_frame_state));
    printf("%zu %zu %zu %zu ", IN_FRAME(FUNCTION), IN_FRAME(INSTRUCTION), IN_FRAME(TOP), IN_FRAME(localsplus));
    printf("%zu\n", offsetof(PyCodeObject, co_code_adaptive));
}
