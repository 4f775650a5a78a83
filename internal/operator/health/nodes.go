// SPDX-License-Identifier: Apache-2.0

package health

import (
	"crypto/x509"
	"errors"
	"io/fs"
	"strings"

	"funlab.casa/omen/internal/operator/audit"
	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/util/errhint"
)

// checkNodes finds problems that would stop renewals after a node restart or a failover.
func (c *checker) checkNodes() {
	audit, nodes := audit.CheckPlugin(c.bao)
	for _, f := range audit.Findings {
		finding := c.addGlobalFinding(Warning, StepRestart, c.hosts, "%s.", capitalize(f.Text)).withHint(capitalize(f.Hint) + ".")
		if strings.Contains(f.Hint, initCommand) {
			finding.withCommand(initCommand)
		}
	}
	for _, note := range audit.Notes {
		c.addGlobalFinding(NotChecked, StepRestart, c.hosts, "%s.", capitalize(note))
	}
	var server setup.ServerStatus
	c.tryRead(StepRestart, c.hosts, "the seal status", func(bao *openbao.Client) {
		server = openbao.Get[setup.ServerStatus](bao.WithNamespace(""), "sys/seal-status")
	})
	if server.Storage == "raft" && nodes != nil {
		c.checkMembers(nodes)
	}
	if server.Seal == autounseal.Shamir {
		c.checkAutoUnseal(nodes)
	}
}

func (c *checker) checkMembers(running openbao.Nodes) {
	var members []string
	c.tryRead(StepRestart, c.hosts, "the raft members", func(bao *openbao.Client) { members = bao.RaftMembers() })
	if len(members) > len(running) {
		c.addGlobalFinding(Warning, StepRestart, c.hosts, "Only %d of the raft members %s are running: %s.", len(running), strings.Join(members, ", "), running).
			withHint("Start or unseal the other members. If a member is gone permanently, remove it from the raft configuration.")
	}
}

// checkAutoUnseal checks the auto-unseal setup of this machine. It cannot check other nodes,
// because their key shares are in local files.
func (c *checker) checkAutoUnseal(nodes openbao.Nodes) {
	if len(nodes) != 1 || !nodes[0].IsLocal() {
		c.addGlobalFinding(NotChecked, StepRestart, c.hosts, `To check auto-unseal on another node, run "omen status" on that node.`)
	}
	enabled, err := c.Machine.HasShares()
	if enabled {
		var published []*x509.Certificate
		if c.current.Digest != "" {
			published = c.current.ServerCAs()
		}
		err = c.Machine.CheckListener(c.bao.Context(), published)
	}
	switch {
	case errors.Is(err, fs.ErrPermission):
		c.addGlobalFinding(NotChecked, StepRestart, c.hosts, `To check auto-unseal on this machine, run "omen status" as root.`)
	case err != nil:
		c.addGlobalFinding(Warning, StepRestart, c.hosts, "Auto-unseal on this machine can fail at the next start: %v.", err).withHint(capitalize(errhint.Of(err)))
	}
}
