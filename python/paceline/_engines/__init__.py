"""The clients of both engines: `lockstep.py`, and `policy.py` for the parameter server.

Each implements `_base.backend.Backend`.
"""
