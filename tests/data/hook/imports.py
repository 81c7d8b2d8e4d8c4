"""imports.py CASE checks sys.modules after the hook has imported standard modules."""

import os
import sys

hook = sys.modules["_mos_hook"]


def write_own(*files):
    """They are in a new directory, which comes first on the search path."""
    directory = os.path.abspath(f"own{os.getpid()}")
    for file in files:
        path = os.path.join(directory, file)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w") as module:
            module.write("is_own = True")
    sys.path.insert(0, directory)


def own_packages():
    names = "ctypes", "resource"
    write_own(*(f"{name}/{it}.py" for name in names for it in ("__init__", "part")))
    for name in names:
        part = __import__(name + ".part").part
        assert not hasattr(hook.standard(name), "is_own")
        assert sys.modules[name + ".part"] is sys.modules[name].part is part
    assert "ctypes._endian" not in sys.modules


def dependencies():
    """cloudpickle needs the module of each class in sys.modules."""
    hook.standard("ctypes")
    hook.standard("resource")
    import ctypes
    import struct

    for it in ctypes.Structure, struct.pack:
        assert getattr(sys.modules[it.__module__], it.__name__) is it
    assert "resource" not in sys.modules


def dependencies_with_thread():
    """The hook then leaves packages in sys.modules."""
    import threading

    threading.Thread(target=threading.Event().wait, daemon=True).start()
    dependencies()


def own_dependency():
    write_own("_ctypes.py")
    hook.standard("ctypes")
    __import__("ctypes")
    assert "_ctypes" not in sys.modules
    assert __import__("_ctypes").is_own


def single_os():
    os.chdir("/proc")
    assert hook.standard("os") is os
    assert sys.modules["os.path"] is os.path


globals()[sys.argv[1]]()
print("ok")
