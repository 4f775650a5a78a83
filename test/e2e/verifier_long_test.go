// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestRollBack: the new set is not served, so the set before is put back and
// served again, and the drop-ins are what they were.
func TestRollBack(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	m := l.add(ctx, t, "back", testnet.Verifier)
	m.wrap(ctx, t, "keylime_verifier")

	t.Run("first installation", func(t *testing.T) {
		before := files(t, m.Host)
		m.breakNext(t, "exit 1")
		m.wantRolledBack(ctx, t, "reload", "keylime_verifier: service is not running")
		m.wantNothing(ctx, t, before)
	})
	renew(ctx, t, m.Host, 0)
	// An older version of ours wrote other drop-ins.
	must.Get(m.Must(ctx, "sh", "-ec", "echo '# of before' >> /etc/keylime/verifier.conf.d/50-omen.conf"))(t)
	for _, row := range []struct{ name, command, step, says string }{
		{"does not start", "exit 1", "reload", "keylime_verifier: service is not running"},
		{"serves something else", `export KEYLIME_VERIFIER_TLS_DIR=/run/keylime/other`, "probe", "certificate verifier: "},
	} {
		t.Run(row.name, func(t *testing.T) {
			must.Get(m.Must(ctx, "sh", "-ec", "rm -rf /run/keylime/other; cp -aL /etc/keylime/certs /run/keylime/other; chown -R keylime /run/keylime/other"))(t)
			before, leaf := files(t, m.Host), m.served(ctx, t)
			m.breakNext(t, row.command)
			m.wantRolledBack(ctx, t, row.step, row.says)
			wantSame(t, before, files(t, m.Host))
			m.wantLeaf(ctx, t, leaf)
			m.wantServed(ctx, t)
		})
	}
	renew(ctx, t, m.Host, 0)
	m.wantServed(ctx, t)
}

// wantNothing wants a host on which nothing was installed.
func (m *machine) wantNothing(ctx context.Context, t *testing.T, before listing) {
	t.Helper()
	after := files(t, m.Host)
	for name := range after {
		if strings.HasPrefix(name, "/var/lib/omen-agent") && before[name] == "" {
			delete(after, name)
		}
	}
	wantSame(t, before, after)
	for _, dir := range []string{"/var/lib/omen-agent/keylime", "/run/omen-agent"} {
		// The refused set is kept to look at; folders of the tmpfs are empty.
		if left := must.Get(m.Must(ctx, "find", dir, "-mindepth", "1", "-not", "-path", "*/refused-*", "-not", "-path", "/run/omen-agent/keylime"))(t); left.Stdout != "" {
			t.Errorf("left: %s", left.Stdout)
		}
	}
	if left := must.Get(m.Run(ctx, "pgrep", "-f", "keylime_"+m.service))(t); left.Code != 1 {
		t.Errorf("runs still: %s", left.Stdout)
	}
}

// TestOneCertificate renews one of four; the others are carried over byte for
// byte, and only what reads the new one restarts.
func TestOneCertificate(t *testing.T) {
	ctx, l := shared(t)
	for _, row := range []struct {
		name      string
		restarted []string
	}{
		{"tenant", nil},
		{"registrar", []string{"keylime-registrar"}},
	} {
		t.Run(row.name, func(t *testing.T) {
			before, pids := set(t, l.Spire, current), servicePids(t, l.Spire)
			o := renewJSON(ctx, t, l.Spire, "--certificate", row.name)
			if !slices.Equal(o.Renewed, []string{row.name}) || !slices.Equal(o.Restarted, row.restarted) {
				t.Errorf("renewed %v, restarted %v", o.Renewed, o.Restarted)
			}
			var changed []string
			for name, after := range set(t, l.Spire, current) {
				if before[name] != after {
					changed = append(changed, name)
				}
			}
			slices.Sort(changed)
			if want := []string{".omen-manifest", row.name + ".crt", row.name + ".key", row.name + ".sealed"}; !slices.Equal(changed, want) {
				t.Errorf("changed are %v, not %v", changed, want)
			}
			if row.restarted == nil && !maps.Equal(pids, servicePids(t, l.Spire)) {
				t.Error("a service was restarted for a certificate that it does not read")
			}
			for _, e := range l.Endpoints()[:2] {
				if leaf := must.Get(l.World.Served(ctx, e.Address))(t); !leaf.Equal(must.Get(l.Spire.Installed(e.Name))(t)) {
					t.Errorf("%s serves %x", e.Name, leaf.SerialNumber)
				}
			}
		})
	}
	before := installed(t, l.Spire)
	badInput{code: 2, step: "--certificate", says: `no certificate "absent"`, hint: "[[certificate]]"}.judge(t,
		agent(ctx, t, l.Spire, "renew", "--certificate", "absent"))
	wantSame(t, before, installed(t, l.Spire))
}

func servicePids(t *testing.T, h *testnet.Host) map[string]string {
	t.Helper()
	pids := map[string]string{}
	for _, name := range []string{"verifier", "registrar"} {
		pids[name] = string(must.Get(h.ReadFile("/run/omen-agent/" + name + ".pid"))(t))
	}
	return pids
}
