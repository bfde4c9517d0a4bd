paceline_module(compression DEPS base)
