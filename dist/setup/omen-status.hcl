# omen init updates this policy unless you edit it (6fd3a8e8ee9ff96e)
# SPDX-License-Identifier: Apache-2.0
# Until omen init has run, the fleet check only keeps its token valid, and finds out that no host exists yet.
path "auth/token/renew-self" { capabilities = ["update"] }
path "sys/policies/detailed/acl" { capabilities = ["read", "list"] }
