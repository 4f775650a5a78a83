// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"reflect"
	"slices"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
)

func (m *testMount) listedHosts() map[string]any {
	m.t.Helper()
	hosts, _ := m.mustRequest(logical.ListOperation, "hosts/detailed", nil).Data["key_info"].(map[string]any)
	return hosts
}

// wantCurrentHostList compares the list with reads of single hosts, which bypass the cache.
func (m *testMount) wantCurrentHostList(after string, count int) {
	m.t.Helper()
	hosts := m.listedHosts()
	if len(hosts) != count {
		m.t.Errorf("after %s: got %d hosts, want %d", after, len(hosts), count)
	}
	for name, listed := range hosts {
		stored := m.mustRequest(logical.ReadOperation, "host/"+name, nil).Data
		if !reflect.DeepEqual(listed, stored) {
			m.t.Errorf("after %s: listed %v, stored %v", after, listed, stored)
		}
	}
}

func TestRepeatedHostListReadsOnlyNames(t *testing.T) {
	s := &readTrackingStorage{Storage: new(logical.InmemStorage)}
	f := newFleetFixture(t, s)
	f.newEnrolledTPM("web")
	f.write("host/web/report", newHostReport("v1"))
	f.listedHosts()
	s.keys = nil
	if hosts := f.listedHosts(); len(hosts) != 1 || !slices.Equal(s.keys, []string{hostPrefix}) {
		t.Errorf("a list of %d hosts reads %v", len(hosts), s.keys)
	}
}

// The second mount learns of writes only through invalidations, as a standby does. It is not marked
// as a standby, so that it serves the list, as it would after a failover.
func TestHostListIsNeverStale(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		standby := newTestMount(t, f.storage, "standby")
		var previous map[string]string
		check := func(after string, count int) {
			t.Helper()
			f.wantCurrentHostList(after, count)
			f.wantCacheCoherent()
			current := f.snapshot()
			for _, records := range []map[string]string{previous, current} {
				for key := range records {
					if previous[key] != current[key] {
						standby.backend.InvalidateKey(t.Context(), key)
					}
				}
			}
			previous = current
			standby.wantCurrentHostList(after+", on the standby", count)
		}
		tpm := f.newEnrolledTPM("web")
		check("the enrolment", 1)
		tpm.Reset()
		f.mustLogin(tpm, loginAs(methodAllowList))
		check("a reboot", 1)
		for _, write := range []struct {
			path string
			data map[string]any
		}{
			{"host/web/report", newHostReport("v1")},
			{"host/web/report", newHostReport("v2")},
			{"host/web/quarantine", nil},
			{"host/web/enable", nil},
			{"host/web/rename", map[string]any{"to": "db"}},
			{"host/db/report", newHostReport("v3")},
			{"host/db/rename", map[string]any{"to": "web"}},
			{"host/web/replace", map[string]any{"tpm_ids": tpmIDOf(t, f.newTPM())}},
		} {
			f.write(write.path, write.data)
			check(write.path, 1)
		}
		f.mustRequest(logical.DeleteOperation, "host/web", nil)
		check("the deletion", 0)
		f.newEnrolledTPM("web")
		check("reusing the name", 1)
	})
}
