paceline_module(agent DEPS core)
