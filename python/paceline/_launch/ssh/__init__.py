"""`paceline run --on HOSTS` and `paceline fetch`: a layer above `run` and `join`. The engines do not know of it."""
