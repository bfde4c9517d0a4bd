#pragma once

#include <cstdint>

namespace paceline::core {

// The command line picks the engine, and a run keeps it for its whole life (ADR 19).
enum class Engine : std::uint8_t {
  ParameterServer,  // Servers hold the model, and a policy decides.
  Lockstep,         // Each worker of a script holds the whole state. Aggregators add gradients.
};

// What carries exact gradients in lockstep: torch.distributed, or Paceline's own links.
enum class Transport : std::uint8_t { Auto, Collective, Tls };

}  // namespace paceline::core
