// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/wait"
)

// runAndCount runs a shell command, and counts its requests whose path and query contain substring.
func runAndCount(t *testing.T, command, substring string) (got *result, requests int) {
	t.Helper()
	forward := openBaoProxy(t)
	var count atomic.Int32
	got = runThroughProxy(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.RequestURI(), substring) {
			count.Add(1)
		}
		forward.ServeHTTP(w, r)
	}), command)
	return got, int(count.Load())
}

func TestStatusReadsHostsOwnSecretsOnlyWithoutSharedValue(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	digest := f.StoreJoinDocument()
	storePolicies(t, f)
	f.Write("sys/mounts/kv", map[string]any{"type": "kv-v2"})
	var tables string
	var hosts []*fleettest.Host
	for _, name := range numbered("web%d", 3) {
		h := f.NewHost(name)
		hosts = append(hosts, h)
		tables += fmt.Sprintf("[host.%s]\ntpm = %q\nsecrets = [\"app\", \"db\"]\n", name, h.ID)
	}
	wait.For(t, time.Minute, "kv/ to accept a value", func() bool { return runShell(t, "bao kv put kv/shared/app a=b").code == 0 })
	runShell(t, "bao kv put kv/shared/db a=b && bao kv put kv/hosts/web1/db a=b && bao kv put kv/hosts/web2/db a=b && bao kv delete kv/hosts/web2/db").expect(0)
	runOmenLine(t, "apply -y -f "+writeFleetFile(t, tables)).expect(0)
	for _, h := range hosts {
		h.SendReport(report.Report{Version: "0.3.0", Document: digest, Secrets: []report.Secret{{Name: "app", State: report.SecretPresent}, {Name: "db", State: report.SecretPresent}}})
	}
	f.Write("sys/policies/acl/deny-hosts", map[string]any{"policy": `path "kv/subkeys/hosts/*" { capabilities = ["deny"] }`})
	f.Write("sys/policies/acl/deny-web3", map[string]any{"policy": `path "kv/subkeys/hosts/web3/*" { capabilities = ["deny"] }`})
	status := func(policies ...string) (*result, int) {
		return runAndCount(t, "BAO_TOKEN="+f.CreateToken(append(policies, "omen-status")...)+" omen status", "/kv/subkeys/")
	}

	got, requests := status()
	got.expectAbsent("secret")
	if requests != 3 {
		t.Errorf("got %d requests, want those of the shared secrets and one more", requests)
	}
	got, _ = status("deny-hosts")
	got.expect(10, "may not read which secrets have a value")

	runShell(t, "bao kv metadata delete kv/shared/db").expect(0)
	const deleted = "web2 .*latest version of kv/hosts/web2/db was deleted"
	got, requests = status()
	got.expect(10, deleted, "web3 .*no value in kv/hosts/web3/db or kv/shared/db")
	got.expectAbsent("kv/hosts/web1")
	if requests != 6 {
		t.Errorf("got %d requests, want one more for each host", requests)
	}
	got, _ = status("deny-web3")
	got.expect(10, deleted, "may not read which secrets have a value")
	got.expectAbsent("kv/hosts/web3/db or")
}

// The certificate list cannot tell which of two roles with the same name has signed a certificate.
func TestStatusTakesCertificatesWithSharedNameFromList(t *testing.T) {
	t.Parallel()
	const name = "web.example.test"
	f := newFleet(t)
	digest := f.StoreJoinDocument()
	web := f.NewHost("web")
	apply := func(names string) {
		runOmenLine(t, "apply -y --prune -f "+writeFleetFile(t, fmt.Sprintf("[host.web]\ntpm = %q\nnginx = [%s]\npostgresql = [%[2]s]\n", web.ID, names))).expect(0)
	}
	renew := func(names ...string) (serials []string) {
		r := report.Report{Version: "0.3.0", Document: digest}
		for _, profile := range []string{"nginx", "postgresql"} {
			serial := web.Renew(fleettest.PKIPath, "web."+profile, names...)
			serials = append(serials, serial)
			r.Certificates = append(r.Certificates, report.Certificate{Name: profile, Serial: serial, State: report.Served})
		}
		web.SendReport(r)
		return serials
	}
	wantReads := func(serials []string, want int) (got *result) {
		t.Helper()
		total := 0
		for _, serial := range serials {
			var requests int
			got, requests = runAndCount(t, "omen status", "/cert/"+serial)
			total += requests
		}
		if total != want {
			t.Errorf("got %d reads of the reported certificates, want %d", total, want)
		}
		return got
	}

	apply(`"` + name + `"`)
	serials := renew(name)
	wantReads(serials, 0).expect(0, "1 of 1 host is healthy")

	apply(`"` + name + `", "www.example.test"`)
	wantReads(serials, 0).expect(10, "nginx.* lacks www.example.test", "postgresql.* lacks www.example.test")

	apply(`"` + name + `", "192.0.2.1"`)
	serials = renew(name, "192.0.2.1")
	wantReads(serials, 2).expect(0, "1 of 1 host is healthy")

	apply(`"` + name + `"`)
	serials = renew(name)
	f.Write(fleettest.PKIPath+"/revoke", map[string]any{"serial_number": serials[0]})
	wantReads(serials, 1).expect(10, "nginx.* revoked")
}

func TestOmenReadsKeylimeRecordsAsOneText(t *testing.T) {
	t.Parallel()
	newKeylimeFleet(t)
	got, requests := runAndCount(t, "omen hosts", "/keylime?after=&packed=true")
	got.expect(0, "node")
	if requests != 1 {
		t.Errorf("got %d packed reads", requests)
	}
}
