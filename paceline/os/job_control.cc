#include "paceline/os/job_control.h"

#include <fstream>
#include <sstream>

#include <unistd.h>

namespace paceline::os {

bool may_be_interactive_shell(const std::string& pid) {
  std::ifstream file("/proc/" + pid + "/stat");
  std::string line;
  if (pid.empty() || !std::getline(file, line)) return true;
  // The line is "PID (a name) STATE PARENT GROUP SESSION TERMINAL ...".
  std::istringstream fields(line.substr(line.rfind(')') + 1));
  std::string unused;
  pid_t group = 0;
  int terminal = 0;
  fields >> unused >> unused >> group >> unused >> terminal;
  return terminal != 0 && group != getpgrp();
}

}  // namespace paceline::os
