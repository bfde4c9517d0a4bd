name: Hardware or bug report
description: Tell us that Paceline works on your GPUs, or that something goes wrong.
body:
  - type: textarea
    id: what
    attributes:
      label: What happened?
      description: For a bug, give your command, its last lines, and what you expected. Remove the run's token. If all works, just say so.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of `paceline doctor --train`
      description: It takes some minutes, and names your GPUs, driver and versions. If Paceline does not install, paste that error instead.
      render: text
    validations:
      required: true
  - type: input
    id: place
    attributes:
      label: Where does it run?
      placeholder: Ubuntu 24.04 under WSL2, a Kaggle notebook, a Slurm cluster
