"""Observers of the script's loop.

They find what would make the result differ from that of one machine, and report it.
"""
