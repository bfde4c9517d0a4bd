paceline_module(script DEPS runtime core base)
