paceline_module(coded DEPS ps coding)
