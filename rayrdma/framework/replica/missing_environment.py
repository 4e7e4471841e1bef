"""Recognizes a task that has failed only because its actor's job lacks a module or a file.

Such an error is not logged as the task's result, which would end its workflow for good. The call stays pending, and
runs again when the right job restores the actor.
"""

from __future__ import annotations

import re

from rayrdma.framework.code.bundle import ClassCode
from rayrdma.framework.code.shipped_modules import import_root
from rayrdma.framework.spec.job_environment import JobEnvironment

RAY_PACKAGES = "/runtime_resources/"
"""Occurs in the path of every file that Ray has unpacked for a job."""


def find_missing(error: BaseException | str, missing: JobEnvironment, code: ClassCode) -> str:
    """Return what the job lacks according to a task's error, or an empty string if the task is at fault.

    Args:
        error: Ray's error, or its text. Ray keeps only the text of one that occurs during an import.
        missing: what the creating job had, and the restoring job did not.
    """
    if file := re.search(r"this node's '(.*?)' predates an upgrade", str(error)):
        return f"the new version of {file[1]}"
    if missing.fields and (module := re.search(r"No module named '(.*?)'", str(error))):
        return f"the module {module[1]}"
    if (file := re.search(r"No such file or directory: '(.*?)'", str(error))) and _is_of_job(file[1], missing, code):
        return f"the file {file[1].rpartition('/')[2]}"
    return ""


def _is_of_job(path: str, missing: JobEnvironment, code: ClassCode) -> bool:
    if {"working_dir", "py_modules"}.isdisjoint(missing.fields):  # the job may still be that of another release
        return RAY_PACKAGES in path and any(path.endswith(f"/{each.path}") for each in code.data_files)
    roots = tuple(f"{import_root(name, each.file)}/" for name, each in code.modules.items() if each.file)
    return RAY_PACKAGES in path or path.startswith(roots) or not path.startswith("/")
