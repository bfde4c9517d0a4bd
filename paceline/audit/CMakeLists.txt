paceline_module(audit DEPS core)
