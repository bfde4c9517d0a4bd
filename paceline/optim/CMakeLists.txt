paceline_module(optim DEPS base processing)
