// SPDX-License-Identifier: Apache-2.0

// Package keylimeimage installs and updates the Keylime agent's image on hosts, for "omen-setup keylime-agent".
// Start reading at [Installer.Plan] and [Installer.Install].
package keylimeimage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Hosts runs the installer on hosts. [remote.Client] implements it.
type Hosts interface {
	InspectKeylimeHost(ctx context.Context, h *fleet.Host, installer string) (remote.KeylimeHost, error)
	InstallKeylimeAgent(ctx context.Context, h *fleet.Host, archive string, isUnused bool) error
	RecordKeylimeTag(ctx context.Context, h *fleet.Host, tag string) error
}

// Verifier is the fleet's Keylime verifier. [Site] implements it.
type Verifier interface {
	// Agent fails unless the verifier can be reached.
	Agent(ctx context.Context, h *fleet.Host) (planner.KeylimeAgent, error)
	Allow(ctx context.Context, policy planner.RuntimePolicy, image string, onAdd func()) error
	AwaitAttestation(ctx context.Context, uuid string) error
}

// A ChecksumStore keeps an image's checksums for "omen apply". [tenanthost.ChecksumStore] implements it.
type ChecksumStore interface {
	SaveImage(ctx context.Context, dir, tag string) error
}

// An Installer gives hosts the image with one tag.
type Installer struct {
	Hosts     Hosts
	Verifier  Verifier
	Checksums ChecksumStore
	Output    io.Writer

	Script     string // path of install.sh
	Tag        string
	MayUpdate  bool // whether the operator has chosen the tag. A default must not replace a newer image.
	SkipPolicy bool
}

// A Change is the installation of the image on one host.
type Change struct {
	host  *fleet.Host
	found remote.KeylimeHost
	agent planner.KeylimeAgent

	onlyAllows bool // the host has the image, but its additions may lack it
}

// An Image holds the paths of the two forms of the exported image.
type Image struct {
	Archive string // with the installer's directory "agent", and "image.tar"
	Dir     string // unpacked
}

// Plan checks all hosts, and changes nothing. It also returns the names of the hosts that need no change.
func (i *Installer) Plan(ctx context.Context, hosts []*fleet.Host) (changes []Change, unchanged []string, err error) {
	for _, h := range hosts {
		found, err := i.Hosts.InspectKeylimeHost(ctx, h, i.Script)
		if err != nil {
			return nil, nil, fmt.Errorf("cannot run commands on %s: %w", h.Name, err)
		}
		if err := checkHost(found); err != nil {
			return nil, nil, errhint.Errorf(`omen-setup is only for Debian and Ubuntu hosts without another Keylime agent. See "Install the image on a host" in /usr/share/doc/omen/docs/reference/keylime-images.md`, "%s: %w", h.Name, err)
		}
		mayLackAdditions := i.MayUpdate && h.AttestPrograms && !i.SkipPolicy
		if i.keeps(found) && !mayLackAdditions {
			unchanged = append(unchanged, h.Name)
			continue
		}
		agent, err := i.findAgent(ctx, h, found)
		if err != nil {
			return nil, nil, fmt.Errorf("cannot update the Keylime agent on %s: %w", h.Name, err)
		}
		changes = append(changes, Change{host: h, found: found, agent: agent, onlyAllows: i.keeps(found)})
	}
	return changes, unchanged, nil
}

func checkHost(found remote.KeylimeHost) error {
	switch {
	case !slices.Contains([]string{"debian", "ubuntu"}, found.System):
		return errors.New("the host runs neither Debian nor Ubuntu")
	case found.Machine != "x86_64":
		return errors.New("the image of the Keylime agent exists only for amd64")
	case found.Refusal != "":
		return errors.New(found.Refusal)
	case found.IsOwn:
		return nil
	case found.HasData:
		return errors.New("the host has a Keylime agent's data")
	case found.IsPortInUse:
		return errors.New("another program listens on port 9002")
	}
	return nil
}

// keeps reports whether the host's image stays.
func (i *Installer) keeps(found remote.KeylimeHost) bool {
	if !found.HasImage {
		return false
	}
	return !i.MayUpdate || found.Tag == i.Tag
}

// findAgent needs neither OpenBao nor Keylime for a host on which the Keylime agent has never been started.
func (i *Installer) findAgent(ctx context.Context, h *fleet.Host, found remote.KeylimeHost) (planner.KeylimeAgent, error) {
	switch {
	case found.HasData, found.IsEnabled, found.IsActive:
		return i.Verifier.Agent(ctx, h)
	case h.AttestPrograms:
		return i.findAdditions(ctx, h), nil
	case h.Policy != "":
		return planner.KeylimeAgent{Policies: []planner.RuntimePolicy{{Name: h.Policy, MayBeMissing: true}}}, nil
	}
	return planner.KeylimeAgent{}, nil
}

// findAdditions serves a reinstalled host, which keeps its policy. At a new site, the verifier cannot be reached yet.
func (i *Installer) findAdditions(ctx context.Context, h *fleet.Host) planner.KeylimeAgent {
	agent, err := i.Verifier.Agent(ctx, h)
	if err != nil {
		termsafe.Fprintf(i.Output, "%s: not adding the image to a runtime policy now: %s\n", h.Name, err)
		termsafe.Fprintf(i.Output, "%s: \"omen apply\" adds it when it turns on attest_programs. If that is on already, repeat this command later with --tag %s\n", h.Name, i.Tag)
		return planner.KeylimeAgent{}
	}
	return planner.KeylimeAgent{Policies: agent.Policies}
}

// Install changes one host after another, and stops at the first failure.
func (i *Installer) Install(ctx context.Context, changes []Change, image Image) error {
	if err := i.Checksums.SaveImage(ctx, image.Dir, i.Tag); err != nil {
		termsafe.Fprintf(i.Output, "note: cannot save the image's checksums for hosts with attest_programs: %s\n", err)
	}
	for _, c := range changes {
		if err := i.install(ctx, c, image); err != nil {
			return fmt.Errorf("%s: %w", c.host.Name, err)
		}
	}
	return nil
}

// install records the tag last, so that the same command repeats an update that was interrupted or has failed.
func (i *Installer) install(ctx context.Context, c Change, image Image) error {
	if err := i.allowImage(ctx, c, image); err != nil {
		return err
	}
	if c.onlyAllows {
		i.report(c, "already has the Keylime agent "+i.Tag)
		return nil
	}
	i.report(c, "copying and unpacking the image")
	isUnused := !c.found.HasData && c.agent.UUID == ""
	if err := i.Hosts.InstallKeylimeAgent(ctx, c.host, image.Archive, isUnused); err != nil {
		return fmt.Errorf("cannot install the Keylime agent: %w", err)
	}
	if err := i.checkAttestation(ctx, c); err != nil {
		return err
	}
	if err := i.Hosts.RecordKeylimeTag(ctx, c.host, i.Tag); err != nil {
		return err
	}
	i.report(c, "installed the Keylime agent "+i.Tag)
	return nil
}

func (i *Installer) allowImage(ctx context.Context, c Change, image Image) error {
	if i.SkipPolicy {
		return nil
	}
	for _, policy := range c.agent.Policies {
		i.report(c, "checking the image against "+policy.String())
		onAdd := func() { i.report(c, "added the image to "+policy.String()) }
		if err := i.Verifier.Allow(ctx, policy, image.Dir, onAdd); err != nil {
			return errhint.Errorf(`if you have allowed the image yourself, add --skip-policy. See "Add the image to a runtime policy" in /usr/share/doc/omen/docs/reference/keylime-images.md`,
				"the image was not installed, because omen cannot allow it in %s: %w", policy, err)
		}
	}
	return nil
}

func (i *Installer) checkAttestation(ctx context.Context, c Change) error {
	if c.agent.UUID == "" {
		if c.found.IsActive {
			i.report(c, "cannot check attestation, because Omen knows of no Keylime agent for the host in the verifier")
		}
		return nil
	}
	if !c.found.IsActive {
		i.report(c, "cannot check attestation, because keylime_agent.service is not running")
		return nil
	}
	i.report(c, "waiting for new attestations")
	if err := i.Verifier.AwaitAttestation(ctx, c.agent.UUID); err != nil {
		return errhint.Errorf(`no later host was changed. To roll back, see "Update to a newer image" in /usr/share/doc/omen/docs/upgrade.md. For the cause, run: `+termsafe.Command("omen", "host", c.host.Name),
			"the host has the image %s, but attestation does not go on: %w", i.Tag, err)
	}
	i.report(c, "attestation goes on")
	return nil
}

func (i *Installer) report(c Change, text string) {
	termsafe.Fprintf(i.Output, "%s: %s\n", c.host.Name, text)
}
