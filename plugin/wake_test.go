// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
)

func TestChangedListWakesControllerAndLearnsOfOutage(t *testing.T) {
	f := newTxFleetFixture(t)
	web := f.newEnrolledTPM("web")
	f.write("host/web/keylime", map[string]any{"programs": true, "address": "web.example.test"})
	f.setCaller(tpmIDOf(t, web))
	controller := must.Get(net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}))(t)
	defer controller.Close()
	poll := func(word, failure string) {
		wake := &keylimestate.Wake{Port: controller.LocalAddr().(*net.UDPAddr).AddrPort().Port(), Word: strings.Repeat(word, 26)}
		report := convertViaJSON[map[string]any](t, keylimestate.Report{Poll: &keylimestate.Poll{Interval: 60, Error: failure}, Wake: wake})
		request := &logical.Request{Operation: logical.UpdateOperation, Path: "keylime", Data: report, Storage: f.storage, Connection: &logical.Connection{RemoteAddr: "127.0.0.1"}}
		must.OK(t, must.Get(f.backend.HandleRequest(t.Context(), request))(t).Error())
	}
	send := func(list packagelist.List) any {
		return f.write("host/web/packages", map[string]any{"list": list.String()}).Data["outage"]
	}
	poll("A", "")
	send(packagelist.List{})
	poll("B", "")
	healthy := send(packagelist.List{})
	poll("C", "cannot read the verifier")
	if outage := send(packagelist.List{Ready: true}); outage != "cannot read the verifier" || healthy != nil {
		t.Errorf("the outage is %v, and was %v", outage, healthy)
	}
	must.OK(t, controller.SetDeadline(time.Now().Add(time.Minute)))
	for _, want := range []byte("AC") {
		word := make([]byte, 64)
		if must.Get(controller.Read(word))(t); word[0] != want {
			t.Errorf("got %q, want %c", word, want)
		}
	}
	f.wantUserError(logical.UpdateOperation, "keylime", map[string]any{"wake": map[string]any{"port": 53, "word": strings.Repeat("A", 26)}})
}
