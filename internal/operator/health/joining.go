// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/util/termsafe"
)

// noteFirstLogin adds the finding for an enrolled host that has never logged in.
func (c *checker) noteFirstLogin(h *host) {
	if condition.IsJoining(h.Host.Host, c.Time) {
		c.add(NotChecked, StepLogin, h.Name, "The host was approved %s ago, and has not logged in yet.", c.formatAge(h.Enrolled)).
			withHint("A join that is still waiting finishes within about a minute. " +
				"If the join command has exited without systemd, as in an installer's chroot, run it on the host again.").isWaiting = true
		return
	}
	level := NotChecked
	if c.Time.Sub(h.Enrolled) > day {
		level = Problem
	}
	f := c.add(level, StepLogin, h.Name, "The host has not logged in since it was enrolled %s ago.", c.formatAge(h.Enrolled))
	f.isWaiting = level == NotChecked
	f.withHint(`If omen-agent is already set up, run "omen-agent renew" on the host instead.` +
		"\nIf its TPM was replaced: " + termsafe.Command("omen", "replace-tpm", h.Name, "TPM_ID")).withCommand(runline.Apply())
}

// noteMissingRecord adds the finding for a host that the fleet file lists, and OpenBao does not.
func (c *checker) noteMissingRecord(entry *fleet.Host) {
	name := entry.Name
	approve := runline.Approve(name)
	switch {
	case slices.ContainsFunc(c.Bans, func(b *openbao.Ban) bool { return b.Host == name && b.Reason == "deleted" }):
		c.noteDeletedHost(name)
	case entry.TPM == "" && !entry.MayConnect():
		joinCommand := termsafe.Command(append([]string{"omen", "join-command"}, entry.JoinArgs()...)...)
		c.add(NotChecked, StepLogin, name, "The host has not been approved yet.").
			withHint(`If it shows no code yet, run the output of "` + joinCommand + `" on it.`).withCommand(approve).isWaiting = true
	default:
		f := c.add(Problem, StepLogin, name, "%s does not exist, so the host cannot log in.", c.HostPath(name)).withCommand(runline.Apply())
		if entry.TPM == "" {
			f.withHint(`If the host shows a code, run "` + approve.String() + `" instead.`)
		}
	}
}

// noteDeletedHost tells a host that "omen remove" has removed, with its policy, from a lost record.
func (c *checker) noteDeletedHost(name string) {
	undo := termsafe.Command("omen", "unban", name) + " && omen apply"
	if _, hasPolicy := c.policies[name]; hasPolicy {
		c.add(Problem, StepLogin, name, "%s was deleted, so its TPM is banned.", c.HostPath(name)).
			withHint("If you deleted it on purpose, remove the host from " + c.File.File + ".\nOnly if you want the machine back: " + undo).withCommand(runline.ShowHosts())
		return
	}
	c.add(Warning, StepLogin, name, "The host was removed, but %s still lists it.", c.File.File).
		withHint("Delete it from the file.\nOnly if you want the machine back: " + undo)
}

// noteLeftoverPolicy adds the finding for a policy whose host is neither enrolled nor in the fleet file.
func (c *checker) noteLeftoverPolicy(name string) {
	f := c.add(Warning, StepLogin, name, "The policy %s exists, but %s does not.", attest.HostPolicy(name), c.HostPath(name))
	remove := termsafe.Command("omen", "remove", name)
	switch {
	case c.File == nil: // the host may be about to join
		f.withHint(`If the host is gone, delete its leftovers with "` + remove + `". Otherwise, enrol it from the fleet file.`).withCommand(runline.Apply())
	case slices.ContainsFunc(c.File.Hosts, func(h *fleet.Host) bool { return h.PreviousName == name }): // a rename was interrupted
		f.withCommand(runline.Apply())
	default:
		f.withHint("Unless another fleet file lists the host, delete its leftovers: " + remove).withCommand(runline.Read(openbao.PolicyPath(attest.HostPolicy(name))))
	}
}
