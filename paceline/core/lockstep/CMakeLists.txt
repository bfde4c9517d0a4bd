paceline_module(lockstep DEPS core coded LINK nlohmann_json::nlohmann_json)
