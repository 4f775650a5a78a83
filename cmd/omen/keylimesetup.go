// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimeimage"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/tenanthost"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// keylimeSetupCommand holds the steps of "omen-setup keylime-servers" and "omen-setup keylime-agent". The tenant's
// host may have another version of omen, so keep the last two commands compatible.
type keylimeSetupCommand struct {
	CheckHosts    checkKeylimeHostsCommand   `cmd:"" help:"Check hosts, and exit with 10 if any needs the Keylime agent's image."`
	InstallAgent  installKeylimeAgentCommand `cmd:"" help:"Install the Keylime agent's image on hosts."`
	ListAttested  listAttestedCommand        `cmd:"" help:"Print the UUIDs of the attested Keylime agents."`
	AwaitAttested awaitAttestedCommand       `cmd:"" help:"Wait for new attestations of the UUIDs on standard input."`
}

type keylimeAgentFlags struct {
	Hosts      []string `arg:"" sep:"none" placeholder:"HOST" help:"Names in the fleet file, or SSH addresses."`
	File       string   `short:"f" placeholder:"FILE" help:"Fleet file. Default: fleet.toml, if it exists."`
	SkipPolicy bool     `help:"Do not add the image to runtime policies."`
	Tag        string   `required:"" placeholder:"TAG" help:"Tag of the image."`
	Update     bool     `help:"Replace an image with another tag."`
	LocalName  string   `placeholder:"NAME" help:"Another name of this machine."`
}

// run checks the hosts, and passes the result to act.
func (f keylimeAgentFlags) run(s *session, act func(installer *keylimeimage.Installer, changes []keylimeimage.Change, unchanged []string) error) error {
	file, err := s.readOptionalFleet(f.File)
	if err != nil {
		return err
	}
	client := &remote.Client{}
	var hosts []*fleet.Host
	for _, name := range lists.Union(nil, f.Hosts...) {
		h, err := f.findHost(file, name)
		if err != nil {
			return err
		}
		if !h.SSH.ExplicitUser && !remote.IsLocal(h.SSH) {
			h.SSH.User = client.User(s.ctx, h.SSH.Host)
		}
		defer client.Disconnect(s.ctx, h)
		hosts = append(hosts, h)
	}
	installer := &keylimeimage.Installer{
		Hosts: client, Output: s.stdout, Verifier: keylimeimage.NewSite(file, client, func() *openbao.Client { return s.open(f.File) }),
		Script: "/usr/share/omen/keylime/agent/install.sh", Tag: f.Tag, MayUpdate: f.Update, SkipPolicy: f.SkipPolicy,
		Checksums: tenanthost.DefaultChecksumStore(),
	}
	changes, unchanged, err := installer.Plan(s.ctx, hosts)
	if err != nil {
		return err
	}
	return act(installer, changes, unchanged)
}

func (f keylimeAgentFlags) findHost(file *fleet.Fleet, name string) (*fleet.Host, error) {
	if h := findByNameOrAddress(file, name); h != nil {
		if h.SSHSetting == fleet.Off {
			return nil, fmt.Errorf("the fleet file has ssh = false for %s", name)
		}
		return h, nil
	}
	target, isValid := fleet.ParseSSHTarget(name)
	if !isValid {
		return nil, fmt.Errorf("%q is neither a host in the fleet file nor of the form [user@]host[:port]", name)
	}
	if name == f.LocalName {
		target.Host = "localhost"
	}
	return &fleet.Host{Name: name, SSH: target}, nil
}

func findByNameOrAddress(file *fleet.Fleet, name string) *fleet.Host {
	if h := file.Find(name); h != nil || file == nil {
		return h
	}
	hosts := lists.Filter(file.Hosts, func(h *fleet.Host) bool { return h.SSH.Host == name })
	if len(hosts) != 1 { // several hosts can have ports at one address
		return nil
	}
	return hosts[0]
}

type checkKeylimeHostsCommand struct {
	keylimeAgentFlags `embed:""`
}

// Run checks the hosts before omen-setup downloads the image.
func (c *checkKeylimeHostsCommand) Run(s *session) error {
	return c.run(s, func(_ *keylimeimage.Installer, changes []keylimeimage.Change, unchanged []string) error {
		for _, name := range unchanged {
			if c.Update {
				termsafe.Fprintf(s.stdout, "%s: already has the Keylime agent %s\n", name, c.Tag)
			} else {
				termsafe.Fprintf(s.stdout, "%s: already has the Keylime agent. To update it, pass --tag\n", name)
			}
		}
		return errorIfDifferent(len(changes) > 0)
	})
}

type installKeylimeAgentCommand struct {
	keylimeAgentFlags `embed:""`
	Archive           string `required:"" placeholder:"FILE" help:"Archive with the installer and the image."`
	Unpacked          string `required:"" placeholder:"DIR" help:"The unpacked image."`
}

// Run installs the image.
func (c *installKeylimeAgentCommand) Run(s *session) error {
	return c.run(s, func(installer *keylimeimage.Installer, changes []keylimeimage.Change, _ []string) error {
		return installer.Install(s.ctx, changes, keylimeimage.Image{Archive: c.Archive, Dir: c.Unpacked})
	})
}

type listAttestedCommand struct{}

// Run prints one UUID on each line.
func (*listAttestedCommand) Run(s *session) error {
	tenant, err := keylimetenant.Open(s.ctx)
	if err != nil {
		return err
	}
	defer tenant.Close()
	uuids, err := tenant.AttestedAgents(s.ctx)
	printEach(s.stdout, "%s\n", uuids)
	return err
}

type awaitAttestedCommand struct{}

// Run prints the UUIDs that the verifier has attested again, and fails if those are not all.
func (*awaitAttestedCommand) Run(s *session) error {
	input, err := io.ReadAll(s.stdin)
	if err != nil {
		return err
	}
	uuids := strings.Fields(string(input))
	tenant, err := keylimetenant.Open(s.ctx)
	if err != nil {
		return err
	}
	defer tenant.Close()
	unattested, err := tenant.AwaitAttestations(s.ctx, uuids)
	if err != nil {
		return err
	}
	failed := slices.Sorted(maps.Keys(unattested))
	printEach(s.stdout, "%s\n", lists.Subtract(uuids, failed...))
	if len(failed) == 0 {
		return nil
	}
	return fmt.Errorf("the verifier does not attest %s. The state of %s is: %s", termsafe.Count(len(failed), "Keylime agent"), failed[0], unattested[failed[0]])
}
