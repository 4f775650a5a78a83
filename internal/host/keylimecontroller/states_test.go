// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import "testing"

func TestStatesAreUnknownUnlessPollSucceeds(t *testing.T) {
	for steps, want := range map[string]string{"": "attested", "recorded": "earlier violation", "poll no-certificate": "", "poll quarantine-off backing-off": ""} {
		if got := runScenario(t, steps).controller.States()["web"]; got != want {
			t.Errorf("%q: got %q, want %q", steps, got, want)
		}
	}
	f := runScenario(t, "poll")
	failRequest(readVersion)(f)
	f.poll()
	if states := f.controller.States(); len(states) > 0 {
		t.Errorf("without the verifier, the states are %v", states)
	}
}
