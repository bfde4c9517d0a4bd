"""Starts the scripts of live tests sooner. Python imports this file if its folder is in PYTHONPATH.

A test's script trains for a moment, so most of its time goes to starting and ending PyTorch. If possible,
`warm_python.py` forks the script. Otherwise this file shortens the import of PyTorch.
"""

import gc
import importlib
import importlib.machinery
import os
import sys
import types


class LazyCompiler(types.ModuleType):
    """Stands in for torch._dynamo. Each optimizer imports that compiler, only to say what it must not compile."""

    @staticmethod
    def disable(function, *_, **__):
        return function

    @staticmethod
    def graph_break():
        pass

    def __getattr__(self, name):
        if name.startswith("__") and name != "__path__":
            raise AttributeError(name)
        if sys.modules[self.__name__] is self:
            del sys.modules[self.__name__]
        return getattr(importlib.import_module(self.__name__), name)


class TorchLoader(importlib.machinery.SourceFileLoader):
    """Imports PyTorch without collecting garbage among its objects, which all live until the end."""

    @classmethod
    def find_spec(cls, name, *_):
        if name != "torch" or not (spec := importlib.machinery.PathFinder.find_spec(name)):
            return None
        spec.loader = cls(name, spec.origin)
        return spec

    def exec_module(self, module):
        gc.disable()
        super().exec_module(module)
        gc.freeze()
        gc.enable()
        module._dynamo = sys.modules.setdefault("torch._dynamo", LazyCompiler("torch._dynamo"))


if os.environ.get("WARM_PYTHON_FOLDER"):
    importlib.import_module("warm_client").hand_over()
sys.meta_path.insert(0, TorchLoader)
