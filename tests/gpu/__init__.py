"""The tests that need a GPU. As a package, this folder can have a conftest.py beside that of the other tests."""
