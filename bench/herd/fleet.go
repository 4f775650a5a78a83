// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
)

// A fleet is the simulated hosts and the cluster that they log in to.
type fleet struct {
	cluster   *baotest.Cluster
	leader    *baotest.Node
	vendorPEM string // CA certificate of the hosts' TPM vendor
	hosts     []*host
}

// raftMultiplier sets raft's timeouts to twice OpenBao's default, because three nodes and ten
// thousand clients share this machine's CPUs.
const raftMultiplier = 10

// newFleet creates the hosts and starts three nodes. It does not enrol the hosts.
func newFleet(ctx context.Context, o Options) (*fleet, error) {
	vendor, err := attacker.NewVendor(attacker.P256)
	if err != nil {
		return nil, err
	}
	f := &fleet{vendorPEM: vendor.PEM(), hosts: make([]*host, o.Hosts)}
	connectSlots := make(chan struct{}, maxConnecting)
	group := errgroup.Group{}
	group.SetLimit(runtime.NumCPU())
	for i := range f.hosts {
		group.Go(func() (err error) {
			f.hosts[i] = &host{name: fmt.Sprintf("bench-%05d", i), version: o.Version, connectSlots: connectSlots}
			f.hosts[i].tpm, err = attacker.NewTPMWithLoginKey(vendor, attacker.P256)
			if err != nil {
				return err
			}
			return f.hosts[i].prepareKey(ctx)
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	f.cluster, err = baotest.Start(ctx, baotest.Config{ParentDir: o.DataDir, LogLevel: "warn", RaftMultiplier: raftMultiplier, Plugins: []baotest.Plugin{
		{Name: "tpm", Version: o.Version, Binary: o.Plugin},
	}})
	if err != nil {
		return nil, err
	}
	if f.leader, err = f.cluster.Leader(ctx); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// createClients creates an OpenBao client for each host. Like hosts that have joined one fleet, all
// clients try the nodes in the same order, which starts with first.
func (f *fleet) createClients(first *baotest.Node) (err error) {
	addresses := f.cluster.Addresses()
	i := slices.Index(addresses, first.Address)
	addresses = slices.Concat(addresses[i:], addresses[:i])
	for _, h := range f.hosts {
		h.client, err = bao.New(bao.Config{Addresses: addresses, CAFile: f.cluster.CAFile, AuthPath: authPath})
		if err != nil {
			return err
		}
	}
	return nil
}

// preferStandby makes all hosts try a standby first, as they do after two elections out of three.
func (f *fleet) preferStandby(ctx context.Context) error {
	standbys, err := f.cluster.Standbys(ctx)
	if err != nil {
		return err
	}
	if len(standbys) == 0 {
		return errors.New("the cluster has no standby")
	}
	return f.createClients(standbys[0])
}

// Close stops the servers.
func (f *fleet) Close() error { return f.cluster.Close() }

// importBatchSize is the number of hosts per import request. It keeps each request well within the
// client's timeout on a slow machine.
const importBatchSize = 1000

// enrol configures the server and adds all hosts to the allow-list.
func (f *fleet) enrol(ctx context.Context) error {
	if err := f.createClients(f.leader); err != nil {
		return err
	}
	if err := f.configureServer(ctx); err != nil {
		return err
	}
	for batch := range slices.Chunk(f.hosts, importBatchSize) {
		if err := f.importHosts(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// pinAKs logs each host in once, which pins its AK. Failed logins are retried.
func (f *fleet) pinAKs(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(32)
	for _, h := range f.hosts {
		group.Go(func() error {
			defer h.client.Close()
			history := new(loginHistory)
			err := history.retry(ctx, func() error {
				_, err := h.attemptLogin(ctx, history)
				return err
			})
			if err != nil {
				return fmt.Errorf("first login of %s: %w", h.name, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// hostPolicy is shared by all hosts, like the PKI role, which shortens the setup.
const hostPolicy = `
path "` + pkiMount + `/roles/` + role + `" { capabilities = ["read"] }
path "` + pkiMount + `/sign/` + role + `" { capabilities = ["update"] }
path "` + authPath + `/host/+/report" { capabilities = ["update"] }`

func (f *fleet) configureServer(ctx context.Context) error {
	var audiences []string
	for _, node := range f.hosts[0].client.Nodes() {
		audiences = append(audiences, node.Audience)
	}
	for _, w := range []struct {
		path string
		data map[string]any
	}{
		{"sys/" + authPath, map[string]any{"type": "tpm"}},
		{authPath + "/config", map[string]any{"hardware_roots": f.vendorPEM, "audiences": audiences}},
		{authPath + "/role/" + role, map[string]any{
			"pcr_bank": "sha256", "pcrs": "0,1,2,3,4,5,6,7", "token_no_default_policy": true,
			"way_in": "allow-list", "ek_classes": "hardware", "token_policies": role,
		}},
		{"sys/policies/acl/" + role, map[string]any{"policy": hostPolicy}},
		{"sys/mounts/" + pkiMount, map[string]any{"type": "pki"}},
		{pkiMount + "/root/generate/internal", map[string]any{"common_name": "herd", "key_type": "ec", "ttl": "720h"}},
		{pkiMount + "/roles/" + role, map[string]any{"allowed_domains": domain, "allow_subdomains": true, "key_type": "ec"}},
	} {
		if _, err := f.leader.Write(ctx, w.path, w.data); err != nil {
			return err
		}
	}
	return nil
}

// importHosts adds hosts to the allow-list with a single request.
func (f *fleet) importHosts(ctx context.Context, hosts []*host) error {
	entries := make([]map[string]any, len(hosts))
	for i, h := range hosts {
		id, err := h.tpm.ID()
		if err != nil {
			return err
		}
		entries[i] = map[string]any{"name": h.name, "tpm_ids": []string{string(id)}, "roles": []string{role}}
	}
	data, err := json.Marshal(entries)
	if err != nil {
		return err
	}
	resp, err := f.leader.Write(ctx, authPath+"/inventory", map[string]any{"hosts": string(data)})
	if err != nil {
		return err
	}
	if refused, _ := resp.Data["refused"].(map[string]any); len(refused) > 0 {
		return fmt.Errorf("inventory refused: %v", refused)
	}
	return nil
}

// deferrals returns the number of challenge requests that the plugin has deferred.
func (f *fleet) deferrals(ctx context.Context) (float64, error) {
	client, err := f.leader.AdminClient()
	if err != nil {
		return 0, err
	}
	response, err := client.Logical().ReadWithContext(ctx, authPath+"/statistics")
	if err != nil {
		return 0, err
	}
	count, _ := response.Data["deferred"].(json.Number)
	return count.Float64()
}
