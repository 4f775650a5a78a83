# SPDX-License-Identifier: Apache-2.0
# The policy for staff who run OpenBao. It allows everything.
path "*" { capabilities = ["create", "read", "update", "patch", "delete", "list", "scan", "sudo"] }
