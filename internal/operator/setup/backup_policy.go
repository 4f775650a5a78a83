// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"regexp"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
)

// backupPolicy is for the root namespace. The package's omen-backup.hcl has the same text.
var backupPolicy = staffPolicy{name: "omen-backup", rules: `# SPDX-License-Identifier: Apache-2.0
# The policy for the backup's jobs. A snapshot is encrypted, and useless without the unseal keys.
` + snapshotRule + `
# These paths tell only whether a fleet has changed. They cover three levels of namespaces.
path "sys/namespaces/" { capabilities = ["list"] }
path "+/sys/namespaces/" { capabilities = ["list"] }
path "+/+/sys/namespaces/" { capabilities = ["list"] }
path "auth/+/changes" { capabilities = ["read"] }
path "+/auth/+/changes" { capabilities = ["read"] }
path "+/+/auth/+/changes" { capabilities = ["read"] }
path "+/+/+/auth/+/changes" { capabilities = ["read"] }
`}

const snapshotRule = `path "sys/storage/raft/snapshot" { capabilities = ["read"] }`

var policyComment = regexp.MustCompile(`(?m)^#.*`)

// UpdateBackupPolicy adds a step to p if the policy of the backup's jobs exists, is outdated, and was not edited.
// p must be for the root namespace.
func UpdateBackupPolicy(p *plan.Plan) {
	stored := readPolicy(p.Bao.Child(), backupPolicy.name)
	hasOnlySnapshotRule := strings.TrimSpace(policyComment.ReplaceAllString(stored, "")) == snapshotRule
	isOutdated := hasOnlySnapshotRule || (isUnedited(stored) && stored != strings.TrimSpace(backupPolicy.text()))
	if isOutdated && !p.Bao.CannotUpdate(openbao.PolicyPath(backupPolicy.name)) {
		p.Add("store the policy "+backupPolicy.name, backupPolicy.change())
	}
}
