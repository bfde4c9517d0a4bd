paceline_module(core DEPS base sync optim compression protocol LINK nlohmann_json::nlohmann_json)
