// SPDX-License-Identifier: Apache-2.0

package guide

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// snapshot is all that a step may change, by name: what OpenBao has, the files of both
// hosts, and what is served.
type snapshot map[string]string

func (s snapshot) equal(other snapshot) bool { return maps.Equal(s, other) }

// wantRestored complains about everything that is not as it was.
func (s snapshot) wantRestored(t *testing.T, after snapshot) {
	t.Helper()
	names := slices.Collect(maps.Keys(s))
	for name := range after {
		if _, ok := s[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	for _, name := range names {
		if s[name] != after[name] {
			t.Errorf("the way back leaves %s as %q, it was %q", name, after[name], s[name])
		}
	}
}

// takeSnapshot looks.
func (r *runner) takeSnapshot(t *testing.T) snapshot {
	t.Helper()
	s := snapshot{}
	s.addOpenBao(t, r)
	for _, h := range r.network.Hosts() {
		s.addFiles(t, r, h)
	}
	for _, address := range serviceAddresses {
		s["served at "+address] = servedCertificate(address)
	}
	return s
}

// serviceAddresses are where services of Keylime listen.
var serviceAddresses = []string{testnet.SpireIP + ":8881", testnet.SpireIP + ":8891", testnet.AuthIP + ":9002"}

// waitUntilServed waits until services that were started last serve what they did: a way
// back does not wait for them.
func (s snapshot) waitUntilServed(ctx context.Context, t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	must.OK(t, wait.Poll(ctx, func(context.Context) error {
		for _, address := range serviceAddresses {
			if got := servedCertificate(address); got != s["served at "+address] {
				return fmt.Errorf("%s serves %q", address, got)
			}
		}
		return nil
	}))
}

// deletedByGuide is what the page takes away for good.
var deletedByGuide = []string{"pki_int/roles/keylime-services", "sys/policies/acl/keylime-renew"}

// wantUntouched wants everything that OpenBao had before the page to be there as it
// was: mounts, methods, policies, roles, CAs, and what other people keep.
func (s snapshot) wantUntouched(t *testing.T, after snapshot) {
	t.Helper()
	for name, before := range s {
		isHostFile := strings.HasPrefix(name, testnet.Spire+":") || strings.HasPrefix(name, testnet.Auth+":")
		if isHostFile || strings.HasPrefix(name, "served at ") || name == "sys/plugins/catalog" || slices.Contains(deletedByGuide, name) {
			continue
		}
		if after[name] != before {
			t.Errorf("%s was %q, is %q", name, before, after[name])
		}
	}
	for _, name := range deletedByGuide {
		if before, now := s[name], after[name]; before == "" || now != "" {
			t.Errorf("%s was %q, is %q", name, before, now)
		}
	}
}

// listedPaths are what is listed and then read one by one, below each mount.
var listedPaths = []string{"sys/policies/acl", "pki_int/roles", "pki_root/roles", "auth/approle/role", "auth/tpm/role", "auth/tpm/host"}

// configuredHostFields is what an operator says of a host; the rest is what was seen of it.
var configuredHostFields = []string{"tpm_ids", "pcr_digests", "roles", "state"}

// addOpenBao adds mounts, methods, catalogue, policies, roles, and what others keep.
func (s snapshot) addOpenBao(t *testing.T, r *runner) {
	t.Helper()
	for _, path := range []string{"sys/mounts", "sys/auth"} {
		s.addMounts(t, r, path)
	}
	for _, path := range []string{"sys/plugins/catalog", "secret/backup", "pki_int/config/issuers", "pki_root/config/issuers"} {
		s.addRecord(t, r, path)
	}
	for _, path := range listedPaths {
		response, err := r.admin.Logical().ListWithContext(r.ctx, path)
		if err != nil || response == nil { // nothing is mounted there, or there is none
			continue
		}
		keys, _ := response.Data["keys"].([]any)
		for _, key := range keys {
			s.addRecord(t, r, path+"/"+fmt.Sprint(key))
		}
	}
}

// addMounts adds one by one what a path has, but for what may be read in the audit log: the
// page lets that stay.
func (s snapshot) addMounts(t *testing.T, r *runner, path string) {
	t.Helper()
	response, err := r.admin.Logical().ReadWithContext(r.ctx, path)
	must.OK(t, err)
	for name, value := range response.Data {
		entry, _ := value.(map[string]any)
		config, _ := entry["config"].(map[string]any)
		maps.DeleteFunc(config, func(key string, _ any) bool { return strings.HasPrefix(key, "audit_non_hmac_") })
		text, err := json.Marshal(value)
		must.OK(t, err)
		s[path+"/"+name] = string(text)
	}
}

func (s snapshot) addRecord(t *testing.T, r *runner, path string) {
	t.Helper()
	response, err := r.admin.Logical().ReadWithContext(r.ctx, path)
	must.OK(t, err)
	if response == nil {
		t.Fatalf("nothing at %s", path)
	}
	if strings.HasPrefix(path, "auth/tpm/host/") {
		maps.DeleteFunc(response.Data, func(key string, _ any) bool { return !slices.Contains(configuredHostFields, key) })
	}
	text, err := json.Marshal(response.Data)
	must.OK(t, err)
	s[path] = string(text)
}

// addFiles adds the files that steps write, with mode, owner, size, and content where
// it is no program's, and no times.
func (s snapshot) addFiles(t *testing.T, r *runner, h *testnet.Host) {
	t.Helper()
	const script = `folders="/etc/keylime /etc/omen-agent /etc/openbao /etc/systemd/system /usr/local/bin /var/lib/omen-agent"
find /usr/lib -maxdepth 1 -name openbao -printf '%p\t%y %m %u:%g\n'
find $folders /usr/lib/openbao -printf '%p\t%y %m %u:%g %l\n' 2>/dev/null
find $folders /usr/lib/openbao -type f -printf '%p (size)\t%s\n' 2>/dev/null
find $folders -type f -size -1024k -exec sha256sum {} + 2>/dev/null | sed 's/^\([0-9a-f]*\)  \(.*\)/\2 (content)\t\1/'`
	response, err := h.Must(r.ctx, "sh", "-c", script)
	must.OK(t, err)
	for line := range strings.Lines(response.Stdout) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "\t")
		s[h.Name+":"+name] = value
	}
}

// servedCertificate is whose certificate a service shows, or how it speaks.
func servedCertificate(address string) string {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 5 * time.Second}, "tcp", address, &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // whoever it is, is the question
		MinVersion:         tls.VersionTLS12,
	})
	if err != nil {
		return "no TLS"
	}
	leaf := conn.ConnectionState().PeerCertificates[0]
	_ = conn.Close()
	return leaf.Issuer.String() + ", " + leaf.SerialNumber.String()
}
