name: Hardware report
description: Tell us whether Omen works with your TPM.
title: "Hardware report: "
body:
  - type: markdown
    attributes:
      value: |
        Run `omen-agent doctor --check tpm-operations` as root. It needs no server, changes nothing in the TPM or on disk, and can take two minutes. A pass is as useful to us as a failure.

        This report is public. Do not paste the output of `omen-agent identity` or of other checks, because it can contain the TPM ID, which identifies your machine.
  - type: textarea
    id: result
    attributes:
      label: Result
      description: Paste the line that contains `tpm-operations`, and its hint if it has one.
      render: text
    validations:
      required: true
  - type: input
    id: machine
    attributes:
      label: Machine
      description: The model of the computer or motherboard, or the hypervisor or cloud. Leave out serial numbers.
    validations:
      required: true
  - type: input
    id: system
    attributes:
      label: Distribution and kernel
      description: The name of the distribution, and the output of `uname -r`.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Omen version
      description: The output of `omen-agent version`.
    validations:
      required: true
  - type: textarea
    id: experience
    attributes:
      label: Further experience
      description: If the machine has joined a fleet, did its keys still unseal after a reboot or a firmware update? Does its TPM also unlock a disk?
