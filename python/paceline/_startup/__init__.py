"""`paceline run` puts this folder into PYTHONPATH."""
