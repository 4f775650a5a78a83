// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
)

// The policies consist of the characters that grow most when they are escaped twice.
func TestLargestKeylimePagesFitLimitOfAgent(t *testing.T) {
	const (
		agentLimit = 1<<20 - 1<<10 // omen-agent's limit, less OpenBao's own fields
		hosts      = 60
	)
	f := newFleetFixture(t, new(logical.InmemStorage))
	setUpControllerFleet(t, f)
	policy := `"` + strings.Repeat(`\"`, keylimestate.MaxTPMPolicySize/2-1) + `"`
	for n := 100; n < 100+hosts; n++ {
		f.write(fmt.Sprint("host/h", n), map[string]any{"tpm_ids": fakeTPMID(n), "roles": "allow-list"})
		update := newKeylimeUpdate(n, true, keylimestate.Attested)
		update.Binding.ManualPolicies.TPM = policy
		update.Status.TPMPolicy = policy
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{update}})
	}
	machine := keylimestate.Machine{UUID: "u", TPMPolicy: policy}
	machines := keylimestate.MaxReportSize / len(must.Get(json.Marshal(machine))(t))
	f.reportKeylime(t, keylimestate.Report{Poll: &keylimestate.Poll{Interval: 60}, Unknown: slices.Repeat([]keylimestate.Machine{machine}, machines)})

	read := func(packed bool) *keylimestate.Fleet {
		return must.Get(keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
			data := must.Get(f.request(logical.ReadOperation, "keylime", map[string]any{"after": after, "packed": packed}))(t).Data
			if size := len(must.Get(json.Marshal(data))(t)); size > agentLimit {
				t.Errorf("packed = %t: the page after %q has %d bytes", packed, after, size)
			}
			if _, isText := data["page"].(string); packed != (isText && len(data) == 1) {
				t.Errorf("packed = %t: the page after %q has %d fields", packed, after, len(data))
			}
			return convertViaJSON[*keylimestate.Fleet](t, data), nil
		}))(t)
	}
	packed, plain := read(true), read(false)
	if len(packed.Hosts) != hosts || len(packed.Unknown) != machines {
		t.Errorf("got %d hosts and %d unknown machines", len(packed.Hosts), len(packed.Unknown))
	}
	plain.Removals = nil // the unpacked response has an empty list
	if !reflect.DeepEqual(packed, plain) {
		t.Error("the packed pages differ from the plain pages")
	}
}

func TestAttestProgramsNeedsNoFurtherKeylimePage(t *testing.T) {
	digest := strings.Repeat("0", 64)
	id := attest.TPMID("sha256-" + digest)
	revision := time.Now().UnixNano()
	h := keylimestate.Host{Name: "web123.rack45.example.test", TPMIDs: []attest.TPMID{id}, ProvenTPMID: id, Active: true, Record: keylimestate.Record{
		Settings: &keylimestate.Settings{Address: "192.0.2.100", Programs: true, Revision: revision},
		Binding:  &keylimestate.Binding{UUID: digest, TPMID: id, AK: digest, Address: "192.0.2.100:9002", Managed: true, Revision: revision},
		Status: keylimestate.Status{
			State: keylimestate.Attested, UUID: digest, Added: true, Address: "192.0.2.100", Policy: keylimestate.HostPolicyName(id),
			Checks: keylimestate.ChecksPrograms, IMA: keylimestate.IMAHasPrograms, IMAPCR: keylimestate.IMAPCRRequired,
		},
		ListDigest: digest,
		Programs:   &keylimestate.Programs{Stage: keylimestate.StageChecked, Assigned: true, List: digest, Additions: digest},
	}}
	if size := must.Get(packedSize(h))(t); size*maxKeylimePageHosts > maxKeylimePageBytes {
		t.Errorf("%d hosts of %d bytes do not fit into a page", maxKeylimePageHosts, size)
	}
}
