# SPDX-License-Identifier: Apache-2.0
# What Omen needs in a Keylime deployment. Compose merges this file into compose.yaml.
services:
  verifier: &server
    # The units do not notice a stopped container, so Docker must start it again after its own restart.
    restart: unless-stopped
    # Keylime's main process ignores stop signals, so send them to its workers too.
    # Otherwise Docker waits for ten seconds at each stop, and then kills the server.
    init: true
    environment:
      TINI_KILL_PROCESS_GROUP: "1"
    volumes: &volumes
      - /etc/keylime:/etc/keylime:ro
      - /etc/ssl/omen/keylime:/etc/ssl/omen/keylime:ro
      - /run/omen-agent/keylime:/run/omen-agent/keylime:ro
  registrar: *server
  tenant:
    # The tenant shares tenant.conf with Omen, so both must reach the servers at the same address.
    network_mode: host
    volumes: *volumes
