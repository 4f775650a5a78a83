# SPDX-License-Identifier: Apache-2.0
# A new Keylime deployment. compose.override.yaml adds what Omen needs.
services:
  verifier:
    image: quay.io/keylime/keylime_verifier:v7.14.3
    network_mode: host
    restart: unless-stopped
    volumes:
      - data:/var/lib/keylime
  registrar:
    image: quay.io/keylime/keylime_registrar:v7.14.3
    network_mode: host
    restart: unless-stopped
    volumes:
      - data:/var/lib/keylime
  tenant:
    image: quay.io/keylime/keylime_tenant:v7.14.3
    profiles: [tools] # "docker compose up" does not start it
    volumes:
      - data:/var/lib/keylime
volumes:
  data:
