#cloud-config
# SPDX-License-Identifier: Apache-2.0
#
# Installs nginx and omen-agent on Debian or Ubuntu, and joins a fleet. Replace PUBLIC_KEY, the
# repository's URL, and the address and JOIN_HASH in the last command. Nothing here is secret.

write_files:
  # Paste all of repo/omen.asc from the machine that built the packages, with this indentation.
  - path: /etc/apt/keyrings/omen.asc
    content: |
      PUBLIC_KEY

  - path: /etc/apt/sources.list.d/omen.list
    content: |
      deb [signed-by=/etc/apt/keyrings/omen.asc] https://packages.example.test/omen/current/apt ./

  # Deferred until nginx is installed, because nginx cannot start without the certificate.
  - path: /etc/nginx/conf.d/site.conf
    defer: true
    content: |
      server {
        listen 443 ssl;
        ssl_certificate     /etc/nginx/omen/nginx.pem;
        ssl_certificate_key /etc/nginx/omen/nginx.pem;
      }

package_update: true
packages:
  - nginx
  - omen-agent

# `omen join-command nginx` prints the address and the hash. Exit code 9 means that the host needs
# approval. omen-agent-join.service then waits and joins.
runcmd:
  - omen-agent join --no-wait https://bao.example.test:8200 JOIN_HASH nginx || [ $? -eq 9 ]
