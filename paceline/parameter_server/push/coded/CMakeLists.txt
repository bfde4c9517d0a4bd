paceline_module(coded DEPS parameter_server coding)
