// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/host/bao"
	fleetfile "funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	// profile is a built-in profile that has one certificate and needs no running service.
	profile = "spire-client"

	secretName  = "app"
	secretsLine = `secrets = ["` + secretName + `"]` + "\n"

	// The defaults of "omen init".
	loginRole = "omen"
	pkiMount  = "pki_int"
)

// A fleet is one OpenBao node and its hosts.
type fleet struct {
	cluster                               *baotest.Cluster
	node                                  *baotest.Node
	hostsWithoutSecrets, hostsWithSecrets []*host
	hasKeylime                            bool
}

// enrol sets up the node with the code of "omen init" and "omen apply", and runs one renewal for
// each host.
func (f *fleet) enrol(ctx context.Context, o Options) error {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		return err
	}
	for i := range o.Hosts + o.HostsWithSecrets {
		h, err := f.newHost(ctx, fmt.Sprintf("host-%05d", i), vendor)
		if err != nil {
			return err
		}
		h.hasSecrets = i >= o.Hosts
		if h.hasSecrets {
			f.hostsWithSecrets = append(f.hostsWithSecrets, h)
		} else {
			f.hostsWithoutSecrets = append(f.hostsWithoutSecrets, h)
		}
	}
	hosts := slices.Concat(f.hostsWithoutSecrets, f.hostsWithSecrets)
	var document string
	var roots []string
	err = load.AsOperator(f.node, f.cluster.CAFile, func() (err error) {
		document, roots, err = f.apply(ctx, vendor, hosts)
		return err
	})
	if err != nil {
		return err
	}
	return forEach(ctx, hosts, func(ctx context.Context, _ int, h *host) error {
		h.report = report.Report{Version: o.Version, CreatesLoginKey: true, Document: document, Roots: roots}
		if h.hasSecrets {
			h.report.Secrets = []report.Secret{{Name: secretName, State: report.SecretPresent}}
		}
		return h.renew(ctx)
	})
}

func (f *fleet) newHost(ctx context.Context, name string, vendor *attacker.Vendor) (*host, error) {
	tpm, err := attacker.NewTPMWithLoginKey(vendor, attacker.P256)
	if err != nil {
		return nil, err
	}
	client, err := bao.New(bao.Config{Addresses: f.cluster.Addresses(), CAFile: f.cluster.CAFile, AuthPath: openbao.DefaultAuthPath})
	if err != nil {
		return nil, err
	}
	h := &host{name: name, profiles: []string{profile}, tpm: tpm, client: client}
	return h, h.prepareKey(ctx)
}

// apply stores the hosts in OpenBao. It returns the digests of the join document and of its roots.
func (f *fleet) apply(ctx context.Context, vendor *attacker.Vendor, hosts []*host) (document string, roots []string, err error) {
	operator := openbao.Connect(ctx)
	plan, _ := setup.Init(operator, setup.InitOptions{Addresses: f.cluster.Addresses(), VirtualRoots: vendor.PEM(), PluginInstalled: true, Keylime: f.hasKeylime})
	if err := plan.Execute(); err != nil {
		return "", nil, fmt.Errorf("omen init: %w", err)
	}
	operator.Apply(openbao.Write("sys/mounts/kv", openbao.Fields{"type": "kv-v2"}))
	if err := operator.Err(); err != nil {
		return "", nil, err
	}
	// A new client sees the mounts that the plan has created.
	operator = openbao.Open(ctx)
	text, err := f.fleetFile(hosts)
	if err != nil {
		return "", nil, err
	}
	file, err := fleetfile.Parse("fleet.toml", text)
	if err != nil {
		return "", nil, err
	}
	plan, _ = rollout.NewPlan(operator, rollout.Rollout{Fleet: file, Options: planner.Options{NoSSH: true}, OnResult: func(*rollout.Result) {}})
	if err := plan.Execute(); err != nil {
		return "", nil, fmt.Errorf("omen apply: %w", err)
	}
	operator.Apply(openbao.Write("kv/data/shared/"+secretName, openbao.Fields{"data": map[string]string{"password": "example"}}))
	document, _ = operator.Read(operator.AuthPath + "/fleet")["join_document"].(string)
	roots = planner.RootDigests(operator.Document(document))
	return document, roots, operator.Err()
}

// fleetFile returns the fleet.toml that lists the hosts.
func (f *fleet) fleetFile(hosts []*host) ([]byte, error) {
	var text strings.Builder
	fmt.Fprintf(&text, "server = %q\n", f.node.Address)
	for _, h := range hosts {
		id, err := h.tpm.ID()
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(&text, "[host.%s]\ntpm = %q\n", h.name, id)
		for _, profile := range h.profiles {
			fmt.Fprintf(&text, "%s = %q\n", profile, h.dnsName())
		}
		if h.hasSecrets {
			text.WriteString(secretsLine)
		}
	}
	return []byte(text.String()), nil
}

// emptyCaches restarts the node, and waits until the plugin is running.
//
// In a fleet of 100,000 hosts, OpenBao and the plugin evict a host's records from their caches
// before the host checks in again. The benchmark's smaller fleet would fit in those caches. Each
// measurement therefore starts with cold caches and uses each host only once.
func (f *fleet) emptyCaches(ctx context.Context) error {
	if err := f.node.Stop(); err != nil {
		return err
	}
	if err := f.node.Start(ctx); err != nil {
		return err
	}
	client, err := f.node.AdminClient()
	if err != nil {
		return err
	}
	return wait.Poll(ctx, func(ctx context.Context) error {
		_, err := client.Logical().ReadWithContext(ctx, openbao.DefaultAuthPath+"/config")
		return err
	})
}
