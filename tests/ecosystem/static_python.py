"""Lets mod_wsgi use a Python that has no shared library, such as conda-forge's.

Only that Python's executable has the interpreter. So Apache runs as a library in its process, where mod_wsgi finds it.
"""

import struct
import subprocess
import sys
import sysconfig
from pathlib import Path

from tests.support.mysql_driver import COMPILER

IS_STATIC = not Path(*sysconfig.get_config_vars("LIBDIR", "INSTSONAME")).exists()
DT_FLAGS_1 = struct.pack("<Q", 0x6FFFFFFB)
DF_1_PIE = 0x08000000
"""The flag of an ELF file for which `dlopen()` rejects it."""


def compile_library(source, target):
    subprocess.run([COMPILER.require(), "-shared", "-fPIC", "-x", "c", source, "-o", target], check=True)


def build_flags(folder):
    """Returns the variables with which mod_wsgi links to an empty library in place of Python's."""
    compile_library("/dev/null", folder / f"libpython{sysconfig.get_python_version()}.so")
    return {"LDFLAGS": f"-L{folder} -Wl,--as-needed"}


def command(apache, folder):
    """Returns what starts the program `apache` in Python's process. The files for that are put into `folder`."""
    content = bytearray(apache.read_bytes())
    place = content.rindex(DT_FLAGS_1) + len(DT_FLAGS_1)
    (flags,) = struct.unpack_from("<Q", content, place)
    struct.pack_into("<Q", content, place, flags & ~DF_1_PIE)
    (folder / "apache.so").write_bytes(content)
    compile_library(Path(__file__).with_name("apache_in_python.c"), folder / "start.so")
    variables = [f"LD_PRELOAD={folder}/start.so", f"APACHE_LIBRARY={folder}/apache.so"]
    return ["/usr/bin/env", *variables, str(Path(sys.executable).resolve())]
