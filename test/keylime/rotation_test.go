// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	// earlierRelease is v0.2.0, whose agent knows nothing of successors.
	earlierRelease = "e329787"
	// caLife is enough for two stages on a busy machine.
	caLife = 6 * time.Minute
)

// A rotation is a lab whose CAs live for minutes, with an operator and two more hosts.
type rotation struct {
	*lab
	operator    *testnet.Operator
	old, absent *testnet.Host
	ends        time.Time           // of the first CAs
	pids        map[string][]string // that each service of Keylime has had
}

// TestReplaceCA replaces both CAs before they end, by omen ca replace and one renewal for each
// stage. A real agent of Keylime attests all the time, and nothing is reactivated.
func TestReplaceCA(t *testing.T) {
	ctx, c := newRotation(t)
	first := c.roots(ctx, t)

	c.types(ctx, t, "omen ca replace --yes --domain "+testnet.Domain, 10, "0 of 4 hosts")
	c.renewAll(ctx, t)
	c.renew(ctx, t, c.old)
	c.types(ctx, t, "omen ca replace --yes", 10, "2 of 4 hosts", "absent ", "it follows within an hour", "old ", "reports no roots: upgrade it")

	c.types(ctx, t, "omen ca replace --yes --without old --without absent", 10, `issue from "Brief Intermediate 2"`, "Certificates of the old ones that are in force")
	c.renew(ctx, t, c.Spire) // its peer still has a certificate of the old CA
	c.attests(ctx, t)
	must.OK(t, c.World.LearnRoots(ctx))
	c.renew(ctx, t, c.Auth)
	c.attests(ctx, t)
	for _, h := range []*testnet.Host{c.old, c.absent} { // by the cross certificate
		c.renew(ctx, t, h)
		wantIssuer(t, h, "agent", "Brief Intermediate 2")
	}
	wantIssuer(t, c.Spire, "verifier", "Brief Intermediate 2")
	wantIssuer(t, c.Spire, "verifier-client", "Brief Clients 2")
	c.types(ctx, t, "omen ca replace --yes", 10, "3 of 4 hosts")

	for time.Now().Before(c.ends) {
		c.attests(ctx, t)
	}
	c.types(ctx, t, "omen ca replace --yes --without old", 0, "The CAs are replaced")
	c.renewAll(ctx, t)
	c.renew(ctx, t, c.absent)
	refused, err := scenarios.Renew(ctx, c.old, 0)
	if want(t, refused.Stderr, "anchor"); err == nil {
		t.Error("the old agent accepts a root that it does not know")
	}
	c.wantSettled(ctx, t, first)
	c.foreignSuccessor(ctx, t)
}

func newRotation(t *testing.T) (context.Context, *rotation) {
	t.Helper()
	earlier := buildEarlier(t)
	ctx, l := newLab(t, "", 20*time.Minute)
	c := &rotation{lab: l, operator: must.Get(l.World.NewOperator(ctx))(t), pids: map[string][]string{}}
	c.old, c.absent = c.addHost(ctx, t, "old", "10.10.2.101"), c.addHost(ctx, t, "absent", "10.10.2.102")
	must.Get(c.old.Must(ctx, "install", "-m", "0755", earlier, "/usr/bin/omen-agent"))(t)
	c.makeBriefCAs(ctx, t)
	for _, h := range []*testnet.Host{c.Spire, c.Auth, c.old, c.absent} {
		must.OK(t, errors.Join(h.WriteFile(testnet.AnchorFile, l.World.RootPEM(), 0o644), h.WriteFile(testnet.ClientsAnchorFile, l.World.ClientsPEM(), 0o644)))
		c.renew(ctx, t, h)
	}
	c.types(ctx, t, "omen init --yes --pki pki_int --address "+testnet.BaoAddress, 0)
	c.add(ctx, t)
	c.attests(ctx, t)
	return ctx, c
}

// buildEarlier builds omen-agent of the earlier release from the history of this repository.
func buildEarlier(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `git -c safe.directory='*' -C ../.. archive -o "$1/source.tar" "$2"
cd "$1"; tar -xf source.tar; go build -trimpath -buildvcs=false ./cmd/omen-agent`, "sh", dir, earlierRelease)
	if said, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build commit %s, which a shallow clone gets by git fetch --unshallow: %v\n%s", earlierRelease, err, said)
	}
	return dir + "/omen-agent"
}

// addHost adds a host with the stand-in for Keylime's agent.
func (c *rotation) addHost(ctx context.Context, t *testing.T, name, address string) *testnet.Host {
	t.Helper()
	h, certificate := must.Get(c.World.AddHost(ctx, name, address))(t), testnet.AgentCertificate(address)
	certificate.CommonName = name + "." + testnet.Domain
	must.OK(t, c.World.InstallKeylime(ctx, h, testnet.Agent))
	must.OK(t, h.WriteAgentConfig([]testnet.Certificate{certificate}))
	must.OK(t, c.World.Bao.AllowNames(ctx, testnet.HostNames{Host: name, Server: []string{certificate.CommonName}, Address: []string{address}}))
	id := must.Get(h.Identify(ctx))(t)
	id.Unmeasured = ""
	must.OK(t, c.World.Bao.Enrol(ctx, name, id))
	return h
}

// makeBriefCAs puts CAs that end together in the place of those of the story.
func (c *rotation) makeBriefCAs(ctx context.Context, t *testing.T) {
	t.Helper()
	ends := time.Now().Add(caLife)
	c.types(ctx, t, `set -e; brief="key_type=ec not_after=`+ends.UTC().Format(time.RFC3339)+`"
for mount in pki_root pki_int pki_keylime_clients; do bao delete $mount/root; done
bao write pki_root/root/generate/internal common_name='Brief Root' $brief
bao write pki_keylime_clients/root/generate/internal common_name='Brief Clients' max_path_length=0 $brief
bao write -field=csr pki_int/intermediate/generate/internal common_name='Brief Intermediate' key_type=ec > int.csr
bao write -field=certificate pki_root/root/sign-intermediate csr=@int.csr common_name='Brief Intermediate' max_path_length=0 $brief > int.pem
bao write pki_int/intermediate/set-signed certificate=@int.pem
for mount in pki_int pki_keylime_clients; do bao patch $mount/issuer/default leaf_not_after_behavior=truncate; done`, 0)
	must.OK(t, c.World.LearnRoots(ctx))
	c.ends = ends.Add(time.Second)
}

// types has the operator type a line, which must end with this code and say all this.
func (c *rotation) types(ctx context.Context, t *testing.T, line string, code int, words ...string) string {
	t.Helper()
	result := must.Get(c.operator.Types(ctx, line))(t)
	if result.Code != code {
		t.Fatalf("%s: %v", line, result.Unexpected(c.Spire, code))
	}
	if want(t, result.Stderr+result.Stdout, words...); len(words) > 0 {
		t.Logf("%s\n%s%s", line, result.Stderr, result.Stdout)
	}
	return result.Stdout
}

func (c *rotation) shown(ctx context.Context, t *testing.T) (all admin.Authorities) {
	t.Helper()
	must.OK(t, json.Unmarshal([]byte(c.types(ctx, t, "omen ca --output json", 0)), &all))
	return all
}

// roots returns the fingerprints of the fleet's roots.
func (c *rotation) roots(ctx context.Context, t *testing.T) (sums []string) {
	t.Helper()
	for _, ca := range c.shown(ctx, t).CAs {
		if ca.Root {
			sums = append(sums, ca.SHA256)
		}
	}
	return sums
}

// renewAll renews the hosts of Keylime, the agent's first.
func (c *rotation) renewAll(ctx context.Context, t *testing.T) {
	t.Helper()
	for _, h := range []*testnet.Host{c.Auth, c.Spire} {
		c.renew(ctx, t, h)
		c.attests(ctx, t)
	}
}

// attests waits for two more attestations, and notes the processes of the services.
func (c *rotation) attests(ctx context.Context, t *testing.T) {
	t.Helper()
	count := c.await(ctx, t, 2*time.Minute, func(watched) bool { return true }).Count
	c.await(ctx, t, 2*time.Minute, func(w watched) bool { return w.State == failed || w.Count > count+1 })
	if now := must.Get(c.status(ctx))(t); now.State == failed || now.Status != "PASS" {
		t.Fatalf("the verifier says %+v", now)
	}
	for service, h := range map[string]*testnet.Host{"verifier": c.Spire, "registrar": c.Spire, "agent": c.Auth} {
		c.pids[service] = slices.Compact(append(c.pids[service], string(must.Get(h.ReadFile("/run/omen-agent/"+service+".pid"))(t))))
	}
}

func wantIssuer(t *testing.T, h *testnet.Host, name, issuer string) {
	t.Helper()
	if got := must.Get(h.Installed(name))(t).Issuer.CommonName; got != issuer {
		t.Errorf("%s on %s is of %s", name, h.Name, got)
	}
}

// wantSettled wants the old roots gone after three restarts, and no reason for a fourth.
func (c *rotation) wantSettled(ctx context.Context, t *testing.T, first []string) {
	t.Helper()
	all := c.shown(ctx, t)
	if len(all.Strays) > 0 || fmt.Sprint(all.Hosts.Agent, all.Hosts.Silent) != "[absent auth spire] [old]" || slices.Contains(first, all.CAs[0].SHA256) {
		t.Errorf("omen ca says\n%s", c.types(ctx, t, "omen ca", 0))
	}
	for _, h := range []*testnet.Host{c.Spire, c.Auth} {
		if said := must.Get(h.Must(ctx, "omen-agent", "status"))(t).Stdout; !regexp.MustCompile(`next renewal .*, in `).MatchString(said) {
			t.Errorf("%s has more to do:\n%s", h.Name, said)
		}
	}
	for service, pids := range c.pids {
		if len(pids) > 1+3 {
			t.Errorf("the %s was restarted %d times", service, len(pids)-1)
		}
	}
	c.wantTenant(ctx, t)
	c.wantReactivated(t, 0)
}

// foreignSuccessor announces a root that omen has not created, with a token for both PKI mounts. Its
// cross certificate lacks the mark of a successor, so the operator sees it and the host ignores it.
func (c *rotation) foreignSuccessor(ctx context.Context, t *testing.T) {
	t.Helper()
	c.types(ctx, t, `set -e
bao write -field=certificate pki_root/root/rotate/internal common_name=Foreign key_type=ec ext_key_usage=ServerAuth,ClientAuth permitted_dns_domains=`+testnet.Domain+` > foreign.pem
bao write -field=certificate pki_root/root/sign-self-issued certificate=@foreign.pem > cross.pem
ids=$(for file in foreign.pem cross.pem; do bao write -field=imported_issuers pki_int/issuers/import/cert pem_bundle=@$file | tr -d '[]'; echo; done)
bao patch pki_int/issuer/default manual_chain=self $(printf ' manual_chain=%s' $ids)`, 0)
	c.types(ctx, t, "omen ca", 10, "pki_int announces an UNKNOWN root")
	c.renew(ctx, t, c.absent)
	c.types(ctx, t, "omen ca | grep 'absent trusts an UNKNOWN root'", 1)
}
