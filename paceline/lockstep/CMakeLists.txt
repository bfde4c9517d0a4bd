paceline_module(lockstep DEPS core coding LINK nlohmann_json::nlohmann_json)
