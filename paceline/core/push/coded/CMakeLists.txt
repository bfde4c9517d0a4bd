paceline_module(coded DEPS core coding)
