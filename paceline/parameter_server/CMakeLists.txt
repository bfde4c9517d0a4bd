paceline_module(ps DEPS core LINK nlohmann_json::nlohmann_json)
