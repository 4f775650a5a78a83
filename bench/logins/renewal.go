// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"

	"funlab.casa/omen/bench/load"
)

// certsPerRenewal is the number of certificates in one renewal. A Keylime host has a server
// certificate and a client certificate.
const certsPerRenewal = 2

// MeasureRenewalOverNull compares complete renewals through the tpm method with the same renewals through the
// null plugin, on the leader of a three-node cluster. Unlike a ratio to AppRole, this ratio changes only if the
// tpm method's own cost does.
func MeasureRenewalOverNull(ctx context.Context, o Options) (metrics map[string]float64, err error) {
	s, err := startServer(ctx, 3, o)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	hosts, _, err := s.tpmAndNullMethods(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.setUpPKI(ctx, hosts); err != nil {
		return nil, err
	}
	methods, err := s.signRenewalMethods("stored", []string{s.leader.Address}, hosts)
	if err != nil {
		return nil, err
	}
	metrics = map[string]float64{}
	// Many callers show extra CPU time, but hide part of a wait. A single caller shows all of it.
	for _, clients := range []int{1, Concurrency} {
		plan := load.Plan{Clients: clients, Rounds: o.NullRounds, Slice: nullSlice}
		rates, err := plan.Compare(ctx, methods)
		if err != nil {
			return nil, err
		}
		o.Logf("raft3 c%d: renewal by tpm %.0f/s, over null: %s", clients, load.Median(rates["tpm"]), load.DescribeRatio(rates["tpm"], rates["null"]))
		metrics[fmt.Sprintf("renewal_over_null_raft3_c%d", clients)] = load.MedianRatio(rates["tpm"], rates["null"])
	}
	return metrics, nil
}

// measureRenewals compares complete renewals with a baseline of an AppRole login followed by
// pki/issue. The baseline runs with both service tokens and batch tokens.
//
// There are two setups. In the first, OpenBao stores the certificates and all clients use the
// leader. In the second, the PKI role sets no_store and the clients are spread over all nodes.
func (s *server) measureRenewals(ctx context.Context, o Options, f *fleet, metrics map[string]float64) error {
	if err := s.setUpPKI(ctx, f); err != nil {
		return err
	}
	leader := []string{s.leader.Address}
	for _, row := range []struct {
		name, role string
		nodes      []string
	}{{"renewal", "stored", leader}, {"renewal_no_store", "unstored", s.cluster.Addresses()}} {
		approle, err := s.issueRenewalMethod(ctx, "approle", "default", row.role, row.nodes)
		if err != nil {
			return err
		}
		batch, err := s.issueRenewalMethod(ctx, "approle_batch", "batch", row.role, row.nodes)
		if err != nil {
			return err
		}
		plugins, err := s.signRenewalMethods(row.role, row.nodes, f)
		if err != nil {
			return err
		}
		methods := append([]load.Method{approle, batch}, plugins...)
		plan := load.Plan{Clients: Concurrency, Rounds: o.Rounds, Slice: o.Slice}
		rates, err := plan.Compare(ctx, methods)
		if err != nil {
			return fmt.Errorf("%s: %w", row.name, err)
		}
		for _, method := range methods {
			o.Logf("raft3 c%d: %s by %s %.0f/s", Concurrency, row.name, method.Name, load.Median(rates[method.Name]))
		}
		metrics[row.name+"_over_approle_issue_raft3_c16"] = load.MedianRatio(rates["tpm"], rates["approle"])
		metrics[row.name+"_over_approle_batch_issue_raft3_c16"] = load.MedianRatio(rates["tpm"], rates["approle_batch"])
		metrics[row.name+"_null_over_approle_issue_raft3_c16"] = load.MedianRatio(rates["null"], rates["approle"])
	}
	return nil
}

// setUpPKI creates a CA with two PKI roles, of which only one stores the certificates that it
// issues. It also writes a policy that allows each host to use both roles.
func (s *server) setUpPKI(ctx context.Context, f *fleet) error {
	storedRole := map[string]any{"allow_any_name": true, "key_type": "ec", "key_bits": 256, "ttl": "24h"}
	noStoreRole := map[string]any{"no_store": true}
	maps.Copy(noStoreRole, storedRole)
	type request struct {
		path string
		data map[string]any
	}
	requests := []request{
		{"sys/mounts/pki", map[string]any{"type": "pki"}},
		{"pki/root/generate/internal", map[string]any{"common_name": "bench", "key_type": "ec", "key_bits": 256, "ttl": "700h"}},
		{"pki/roles/stored", storedRole},
		{"pki/roles/unstored", noStoreRole},
	}
	for i := range f.tpms {
		requests = append(requests, request{"sys/policies/acl/" + hostPolicy(i), map[string]any{
			"policy": `path "pki/sign/*" { capabilities = ["update"] } path "pki/issue/*" { capabilities = ["update"] }`,
		}})
	}
	for _, r := range requests {
		if err := s.write(ctx, r.path, r.data); err != nil {
			return err
		}
	}
	return nil
}

func hostPolicy(i int) string { return fmt.Sprintf("omen-host-bench-%04d", i) }

// newClients returns one client per host, distributed round-robin over nodes.
func (s *server) newClients(nodes []string) []*load.Client {
	clients := make([]*load.Client, Concurrency)
	for i := range clients {
		clients[i] = load.NewClient(nodes[i%len(nodes)], s.roots, nil)
	}
	return clients
}

// signRenewalMethods returns the renewal methods of the TPM plugin and of the null plugin, in that order.
func (s *server) signRenewalMethods(role string, nodes []string, f *fleet) (methods []load.Method, err error) {
	for _, pluginName := range []string{"tpm", "null"} {
		method, err := s.signRenewalMethod(pluginName, role, nodes, f)
		if err != nil {
			return nil, err
		}
		methods = append(methods, method)
	}
	return methods, nil
}

// signRenewalMethod returns a method that renews like omen-agent: it logs in with the TPM and sends
// its own CSRs to pki/sign. The CSRs are created in advance, because generating keys is the host's
// work and would take CPU time from the servers here.
func (s *server) signRenewalMethod(method, role string, nodes []string, f *fleet) (load.Method, error) {
	clients := s.newClients(nodes)
	audience := s.leader.Address + "||auth/" + method
	var csrs [certsPerRenewal]string
	for i := range csrs {
		var err error
		if csrs[i], err = newCSR(); err != nil {
			return load.Method{}, err
		}
	}
	return load.Method{Name: method, Login: func(ctx context.Context, i int) error {
		token, err := challengeAndLogin(ctx, clients[i], "auth/"+method, audience, f.tpms[i])
		if err != nil {
			return err
		}
		for _, csr := range csrs {
			if err := clients[i].WriteWithToken(ctx, token, "pki/sign/"+role, map[string]any{"csr": csr}, nil); err != nil {
				return fmt.Errorf("sign: %w", err)
			}
		}
		return nil
	}}, nil
}

func newCSR() (string, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", err
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: "bench.example"}}, key)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})), err
}

// issueRenewalMethod returns a method that renews with an AppRole login and pki/issue.
func (s *server) issueRenewalMethod(ctx context.Context, name, tokenType, role string, nodes []string) (load.Method, error) {
	settings := map[string]any{"token_policies": hostPolicy(0), "token_type": tokenType}
	bodies, err := s.createAppRole(ctx, name+"-"+role, settings, Concurrency)
	clients := s.newClients(nodes)
	return load.Method{Name: name, Login: func(ctx context.Context, i int) error {
		var login loginResponse
		if err := clients[i].Write(ctx, "auth/approle/login", bodies[i], &login); err != nil {
			return err
		}
		for range certsPerRenewal {
			body := map[string]any{"common_name": "bench.example"}
			if err := clients[i].WriteWithToken(ctx, login.Auth.Token, "pki/issue/"+role, body, nil); err != nil {
				return fmt.Errorf("issue: %w", err)
			}
		}
		return nil
	}}, err
}
