# omen init updates this policy unless you edit it (551ae52806353511)
# SPDX-License-Identifier: Apache-2.0
# The policy for the backup's jobs. A snapshot is encrypted, and useless without the unseal keys.
path "sys/storage/raft/snapshot" { capabilities = ["read"] }
# These paths tell only whether a fleet has changed. They cover three levels of namespaces.
path "sys/namespaces/" { capabilities = ["list"] }
path "+/sys/namespaces/" { capabilities = ["list"] }
path "+/+/sys/namespaces/" { capabilities = ["list"] }
path "auth/+/changes" { capabilities = ["read"] }
path "+/auth/+/changes" { capabilities = ["read"] }
path "+/+/auth/+/changes" { capabilities = ["read"] }
path "+/+/+/auth/+/changes" { capabilities = ["read"] }
