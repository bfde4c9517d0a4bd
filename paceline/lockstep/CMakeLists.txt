paceline_module(lockstep DEPS core LINK nlohmann_json::nlohmann_json)
