// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
)

// trafficMeter counts the requests of a client, and the bytes of the responses.
type trafficMeter struct {
	requests, bytes atomic.Int64

	mu    sync.Mutex
	paths []string // of all requests so far
}

// count returns the number of requests so far whose path contains part.
func (m *trafficMeter) count(part string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(lists.Filter(m.paths, func(path string) bool { return strings.Contains(path, part) }))
}

type traffic struct{ requests, bytes int64 }

func (m *trafficMeter) measure(work func()) traffic {
	m.requests.Store(0)
	m.bytes.Store(0)
	work()
	return traffic{m.requests.Load(), m.bytes.Load()}
}

func connectViaMeter(t *testing.T) (*openbao.Client, *trafficMeter) {
	t.Helper()
	ca := must.Get(os.ReadFile(os.Getenv("BAO_CACERT")))(t)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}, ForceAttemptHTTP2: true}
	t.Cleanup(transport.CloseIdleConnections)
	forward := must.Get(proxy.ForwardWith(os.Getenv("BAO_ADDR"), transport))(t)
	m := new(trafficMeter)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := httptest.NewRecorder()
		r.Header.Del("Accept-Encoding")
		forward.ServeHTTP(response, r)
		m.mu.Lock()
		m.paths = append(m.paths, r.URL.Path)
		m.mu.Unlock()
		m.requests.Add(1)
		m.bytes.Add(int64(response.Body.Len()))
		w.WriteHeader(response.Code)
		w.Write(response.Body.Bytes())
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	must.OK(t, os.WriteFile(bundle, append(ca, x509util.EncodePEM(server.Certificate())...), 0o600))
	t.Setenv("BAO_CACERT", bundle)
	t.Setenv("BAO_ADDR", server.URL)
	return connect(t), m
}

const twoServices = "[host.%[1]s]\ntpm = %[2]q\nnginx = '%[1]s.test'\nhaproxy = 'lb.%[1]s.test'\n"

// joinWeb applies the entries in others and an entry for the host "web", which then reports two
// certificates. The entry of "web" is the last in the returned text.
func joinWeb(t *testing.T, f *fleettest.Fleet, bao *openbao.Client, others string) (web *fleettest.Host, text string) {
	t.Helper()
	r := report.Report{Version: "v0.3.0", Document: f.StoreJoinDocument()}
	web = f.NewHost("web")
	text = others + fmt.Sprintf(twoServices, "web", web.ID)
	must.OK(t, newTestRollout(t, bao, bao.Address, text).apply(t.Context()))
	r.Certificates = []report.Certificate{
		{Name: "haproxy", Serial: web.Renew(fleettest.PKIPath, "web.haproxy", "lb.web.test"), State: report.Served},
		{Name: "nginx", Serial: web.Renew(fleettest.PKIPath, "web.nginx", "web.test"), State: report.Served},
	}
	web.SendReport(r)
	return web, text
}

func findingsAboutWeb(bao *openbao.Client, file *fleet.Fleet) []*health.Finding {
	d := snapshot.DescribeHost(bao, "web", false)
	return health.Assess(snapshot.ForHosts(bao, []*snapshot.Host{&d.Host}, file), file).About("web")
}

func TestCostOfOneHostDoesNotGrowWithFleet(t *testing.T) {
	f, direct := newTestFleet(t)
	_, text := joinWeb(t, f, direct, fmt.Sprintf(twoServices, "www", testTPMID(100)))
	bao, meter := connectViaMeter(t)
	applyTo := func(host, text string, immediate bool) rollout.Rollout {
		r := newTestRollout(t, bao, direct.Address, text)
		r.lockTTL = 0
		r.OnlyHosts = []string{host}
		r.Immediate = immediate
		must.OK(t, r.apply(t.Context()))
		return r.Rollout
	}
	measure := func(ttl string) (host, apply, approve traffic) {
		host = meter.measure(func() { findingsAboutWeb(bao, nil) })
		apply = meter.measure(func() {
			rollout.WaitForSync(bao, applyTo("web", text+"ttl = '"+ttl+"'\n", false), nil, time.Now(), nil)
		})
		approve = meter.measure(func() { applyTo("new"+ttl, text+"[host.new"+ttl+"]\nnginx = '{host}.test'\n", true) })
		must.OK(t, bao.Err())
		return host, apply, approve
	}
	host, apply, approve := measure("12h")

	const added = 12
	for i := range added {
		text = fmt.Sprintf(twoServices, fmt.Sprint("web", i), testTPMID(i+1)) + text
	}
	must.OK(t, newTestRollout(t, direct, direct.Address, text).apply(t.Context()))
	for range added {
		if !f.CanSign("www.nginx", "www.test") {
			t.Fatal("cannot fill the certificate store")
		}
	}
	laterHost, laterApply, laterApprove := measure("13h")
	t.Logf("host %v, %v; apply %v, %v; approve %v, %v", host, laterHost, apply, laterApply, approve, laterApprove)
	if laterHost.requests > host.requests || laterHost.bytes > host.bytes*103/100 {
		t.Error("describing a host costs more in a larger fleet")
	}
	if laterApply.requests > min(apply.requests, 80) {
		t.Error("applying a host without a new name costs too many requests")
	}
	if laterApprove.requests > min(approve.requests, 80)+2*added {
		t.Error("approving a host costs more than one request for each other PKI role")
	}
	// The requests are for the revocations, the only page, and the end of the list.
	if search := meter.measure(func() { bao.ValidCertificates(fleettest.PKIPath) }); search.requests != 3 {
		t.Errorf("listing the certificates takes %d requests", search.requests)
	}
}

func TestSelectedReadAgreesWithWholeRead(t *testing.T) {
	f, bao := newTestFleet(t)
	others := ""
	for i, name := range []string{"we", "web-1", "web1"} {
		others += fmt.Sprintf(twoServices, name, testTPMID(i+1))
	}
	web, text := joinWeb(t, f, bao, others)
	r := newTestRollout(t, bao, bao.Address, text)
	check := func(want string) {
		t.Helper()
		whole := must.Get(json.Marshal(health.Assess(must.Get(snapshot.Read(bao, r.Fleet))(t), r.Fleet).ByHost()["web"]))(t)
		selected := must.Get(json.Marshal((&health.Report{Findings: findingsAboutWeb(bao, r.Fleet)}).ByHost()["web"]))(t)
		if string(selected) != string(whole) || !strings.Contains(string(selected), want) {
			t.Errorf("want %q in both:\n%s\n%s", want, selected, whole)
		}
		r.OnlyHosts = nil
		all := r.diff(t)
		r.OnlyHosts = []string{"web"}
		one := r.diff(t)
		drifts := lists.Filter(all.Drifts, func(d *planner.Drift) bool { return d.Host == "web" })
		if !reflect.DeepEqual(one.Hosts, all.Hosts) || !reflect.DeepEqual(one.Drifts, drifts) {
			t.Errorf("%s: the plans differ:\n%+v\n%+v", want, one, all)
		}
	}
	check("")
	f.Write(fleettest.PKIPath+"/revoke", map[string]any{"serial_number": bao.Host("web").Report.Certificates[0].Serial})
	check("is revoked")
	f.Write("identity/entity/id/"+f.EntityID(web), map[string]any{"disabled": true})
	check("disabled")
	f.Patch(fleettest.PKIPath+"/roles/web.nginx", map[string]any{"allow_subdomains": true})
	check("allow_subdomains")
	f.Delete("sys/policies/acl/omen-host-web")
	check("omen-host-web")
}

func TestOneHostCannotGainNameOfAnother(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	f.Write(fleettest.AuthPath+"/host/db", map[string]any{"tpm_ids": testTPMID(2), "roles": fleettest.AuthRole})
	r := newTestRollout(t, bao, bao.Address, fmt.Sprintf(twoServices, "web", testTPMID(1)))
	r.OnlyHosts = []string{"web"}
	const role = fleettest.PKIPath + "/roles/web.nginx"
	for name, takeAway := range map[string]func(){
		"name":         func() { f.Patch(role, map[string]any{"allowed_domains": "other.test"}) },
		"usage":        func() { f.Patch(role, map[string]any{"server_flag": false, "client_flag": true}) },
		"bare domains": func() { f.Patch(role, map[string]any{"allow_bare_domains": false}) },
		"role":         func() { f.Delete(role) },
		"policy":       func() { f.Delete("sys/policies/acl/omen-host-web") },
		"login role":   func() { f.Write(fleettest.AuthPath+"/host/web", map[string]any{"roles": "other"}) },
	} {
		must.OK(t, r.apply(t.Context()))
		takeAway()
		earlier, _ := rollout.NewPlan(bao.Child(), r.Rollout)
		must.OK(t, earlier.Err())
		immediate := r.Rollout
		immediate.Immediate = true
		unconfirmed, _ := rollout.NewPlan(bao.Child(), immediate)
		must.OK(t, unconfirmed.Err())
		f.WritePKIRole(fleettest.PKIPath, "db.nginx", []string{"web.test"}, nil)
		later, _ := rollout.NewPlan(bao.Child(), immediate)
		baostub.CheckText(t, fmt.Sprint(name, ", in the plan: ", later.Err()), "belongs to host db", "")
		baostub.CheckText(t, fmt.Sprint(name, ", under the lock: ", earlier.Execute()), "belongs to host db", "")
		unconfirmed.Lock = bao.FleetLock() // the refused plan has raised the revision
		baostub.CheckText(t, fmt.Sprint(name, ", without a question: ", unconfirmed.Execute()), "belongs to host db", "")
		f.Delete(fleettest.PKIPath + "/roles/db.nginx")
		if r.remainingChanges(t) == 0 {
			t.Errorf("%s: the refused plan was applied", name)
		}
	}
}
