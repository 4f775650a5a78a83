// SPDX-License-Identifier: Apache-2.0

package health

import (
	"errors"
	"io/fs"
	"strings"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/util/errhint"
)

// checkNodes finds problems that would stop renewals after a node restart or a failover.
func (c *checker) checkNodes() {
	for _, f := range c.Cluster.Plugin.Findings {
		finding := c.addGlobalFinding(Warning, StepRestart, c.hosts, "%s.", capitalize(f.Text)).withHint(capitalize(f.Hint) + ".")
		if strings.Contains(f.Hint, runline.Init().String()) {
			finding.withCommand(runline.Init())
		}
	}
	for _, note := range c.Cluster.Plugin.Notes {
		c.addGlobalFinding(NotChecked, StepRestart, c.hosts, "%s.", capitalize(note))
	}
	c.isReadable(StepRestart, c.hosts, "the seal status", c.Cluster.Server.Err)
	c.checkMembers()
	c.checkAutoUnseal()
}

func (c *checker) checkMembers() {
	c.isReadable(StepRestart, c.hosts, "the raft members", c.Cluster.Members.Err)
	members := c.Cluster.Members.Value
	running := c.Cluster.Nodes
	if len(members) > len(running) {
		c.addGlobalFinding(Warning, StepRestart, c.hosts, "Only %d of the raft members %s are running: %s.", len(running), strings.Join(members, ", "), running).
			withHint("Start or unseal the other members. A member that is gone still counts towards the quorum.")
	}
}

// checkAutoUnseal checks the auto-unseal setup of this machine. It cannot check other nodes,
// because their key shares are in local files.
func (c *checker) checkAutoUnseal() {
	if c.Cluster.HasOtherNodes {
		c.addGlobalFinding(NotChecked, StepRestart, c.hosts, `To check auto-unseal on another node, run "omen status" on that node.`)
	}
	switch err := c.Cluster.AutoUnsealErr; {
	case errors.Is(err, fs.ErrPermission):
		c.addGlobalFinding(NotChecked, StepRestart, c.hosts, `To check auto-unseal on this machine, run "omen status" as root.`)
	case err != nil:
		c.addGlobalFinding(Warning, StepRestart, c.hosts, "Auto-unseal on this machine can fail at the next start: %v.", err).withHint(capitalize(errhint.Of(err)))
	}
}
