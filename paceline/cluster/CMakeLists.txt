paceline_module(cluster DEPS core)
