paceline_module(python_bridge DEPS runtime core base)
