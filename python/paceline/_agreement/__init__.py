"""Describes this worker's data, settings and code, so that the run can refuse a machine that would train something
else.
"""
