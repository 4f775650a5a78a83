// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/proxy"
)

// A servingFleet has the hosts web1, web2 and so on, which each report two certificates.
type servingFleet struct {
	*fleettest.Fleet
	t      *testing.T
	tables string
}

func newServingFleet(t *testing.T, size int) *servingFleet {
	t.Helper()
	f := &servingFleet{Fleet: newFleet(t), t: t}
	digest := f.StoreJoinDocument()
	var hosts []*fleettest.Host
	for _, name := range numbered("web%d", size) {
		h := f.NewHost(name)
		hosts = append(hosts, h)
		f.tables += fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = ['%[1]s.test']\nhaproxy = 'lb.%[1]s.test'\n", name, h.ID)
	}
	runOmenLine(t, "apply -y -f "+writeFleetFile(t, f.tables)).expect(0)
	for _, h := range hosts {
		h.SendReport(report.Report{Version: "0.3.0", Document: digest, Certificates: []report.Certificate{
			{Name: "haproxy", Serial: h.Renew(fleettest.PKIPath, h.Name+".haproxy", "lb."+h.Name+".test"), State: report.Served},
			{Name: "nginx", Serial: h.Renew(fleettest.PKIPath, h.Name+".nginx", h.Name+".test"), State: report.Served},
		}})
	}
	return f
}

// applyWithName returns the arguments of an apply that gives web1 one more name.
func (f *servingFleet) applyWithName(name string) string {
	f.tables = strings.Replace(f.tables, "'web1.test'", "'web1.test', '"+name+"'", 1)
	return "apply -f " + writeFleetFile(f.t, f.tables)
}

// observeRequests calls observe before it forwards each later request of omen.
func observeRequests(t *testing.T, observe func(*http.Request)) {
	t.Helper()
	forward := openBaoProxy(t)
	front := proxy.ServeTLS(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		observe(r)
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	setenv(t, "BAO_ADDR", front.URL)
	setenv(t, "BAO_CACERT", front.CAFile)
}

// Setting up 200 hosts takes too long, so the test extrapolates from two small fleets.
func TestRequestsOfAddingNameInLargeFleet(t *testing.T) {
	t.Parallel()
	const small, larger, large = 2, 5, 200
	withYes, withPrompt := map[int]int{}, map[int]int{}
	for _, size := range []int{small, larger} {
		t.Run(fmt.Sprint(size, " hosts"), func(t *testing.T) {
			f := newServingFleet(t, size)
			first, second := f.applyWithName("one.test"), f.applyWithName("two.test")
			var count atomic.Int32
			observeRequests(t, func(*http.Request) { count.Add(1) })
			got := runOmenLine(t, first+" --yes")
			got.expect(0, "web1 +one.test is missing")
			got.expectAbsent("web2")
			withYes[size] = int(count.Swap(0))
			runWithPause(t, second, func() {}).expect(0)
			withPrompt[size] = int(count.Load())
		})
	}
	check := func(how string, counts map[int]int, limit int) {
		got := counts[small] + (counts[larger]-counts[small])*(large-small)/(larger-small)
		t.Logf("%s: %d requests for %d hosts, from %v", how, got, large, counts)
		if got > limit {
			t.Errorf("%s: want at most %d requests", how, limit)
		}
	}
	check("with --yes", withYes, 850)
	check("with a prompt", withPrompt, 1250)
}

func TestApplyStopsIfRoleChangesDuringQuestion(t *testing.T) {
	t.Parallel()
	f := newServingFleet(t, 2)
	apply := f.applyWithName("new.test")
	edit := func() {
		f.Patch(fleettest.PKIPath+"/roles/web2.nginx", map[string]any{"allowed_domains": "web2.test,new.test"})
	}
	runWithPause(t, apply, edit).expect(1, planIsStale)
	if f.CanSign("web1.nginx", "new.test") {
		t.Error("two hosts have the name")
	}
}

func TestApplyWithYesStopsIfFleetChangesBeforeLock(t *testing.T) {
	t.Parallel()
	const roles = fleettest.PKIPath + "/roles/"
	for name, edit := range map[string]func(*servingFleet){
		"own role": func(f *servingFleet) {
			f.Patch(roles+"web1.nginx", map[string]any{"allowed_domains": "web1.test,new.test"})
		},
		"other role": func(f *servingFleet) { f.Delete(roles + "web2.nginx") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newServingFleet(t, 2)
			apply := f.applyWithName("new.test")
			var once sync.Once
			observeRequests(t, func(r *http.Request) {
				if r.Method != http.MethodGet && strings.Contains(r.URL.Path, "/fleet") {
					once.Do(func() { edit(f) })
				}
			})
			runOmenLine(t, apply+" --yes").expect(1, planIsStale)
		})
	}
}
