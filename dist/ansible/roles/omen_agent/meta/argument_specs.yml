# SPDX-License-Identifier: Apache-2.0
argument_specs:
  main:
    short_description: Install omen-agent from a file or a signed repository, and join a fleet
    options:
      omen_agent_package:
        description: The .deb or .rpm file of omen-agent on the control node. Set either this or omen_agent_repository.
        type: path
      omen_agent_repository:
        description: URL of the package repository, which contains apt/ and rpm/.
        type: str
      omen_agent_signing_key:
        description: File on the control node with the repository's ASCII-armored public key. A repository needs it.
        type: path
      omen_agent_server:
        description: Address of OpenBao, as omen join-command prints it.
        type: str
        required: true
      omen_agent_join_hash:
        description: SHA-256 of the fleet's join document, as omen join-command prints it.
        type: str
        required: true
      omen_agent_profiles:
        description: The remaining arguments of omen-agent join, such as nginx or trust.
        type: list
        elements: str
        required: true
      omen_agent_settings:
        description: The output of omen settings HOST. Settings that only an earlier run had are removed.
        type: str
      omen_agent_force:
        description: Pass --force to the join, which allows a move to another fleet and overwrites settings that were edited by hand. Set it for one run only.
        type: bool
        default: false
