paceline_module(lockstep DEPS core audit LINK nlohmann_json::nlohmann_json)
