# SPDX-License-Identifier: Apache-2.0
# The policy for omen-backup.service. A snapshot is encrypted, and useless without the unseal keys.
path "sys/storage/raft/snapshot" { capabilities = ["read"] }
