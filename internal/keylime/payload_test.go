// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestPayloadsAreOffUnlessSiteHasDecided(t *testing.T) {
	const stock = "payload_script = \"autorun.sh\"\nextract_payload_zip = true\nallow_payload_revocation_actions = true"
	for name, tc := range map[string]struct {
		profile, file, text, variable string
		withoutAttest, wantOff        bool
	}{
		"nothing set":            {wantOff: true},
		"Keylime's file":         {text: stock, wantOff: true},
		"a distribution's value": {file: "../../usr/etc/keylime/agent.conf", text: `payload_script = "run.sh"`, wantOff: true},
		"another script":         {text: `payload_script = "run.sh"`},
		"no script":              {text: `payload_script = ""`},
		"no archives":            {file: "agent.conf.d/10-site.conf", text: "extract_payload_zip = false"},
		"no revocation actions":  {text: "allow_payload_revocation_actions = false"},
		"turned on again":        {file: "agent.conf.d/60-payloads.conf", text: `payload_script = "autorun.sh"`},
		"environment file":       {variable: "KEYLIME_AGENT_PAYLOAD_SCRIPT="},
		"without attest":         {withoutAttest: true},
		"push agent":             {profile: PushAgent},
	} {
		root := t.TempDir()
		writeConfig(t, root, cmp.Or(tc.file, "agent.conf"), "[agent]\n"+tc.text+"\n")
		attestation := Attestation{Registrar: "192.0.2.1", Verifier: "192.0.2.2", Address: "192.0.2.3"}
		if tc.withoutAttest {
			attestation = Attestation{}
		}
		profile, _ := Find(cmp.Or(tc.profile, Agent))
		settings := must.Get(attestation.PayloadSettings(root, profile, []string{tc.variable}))(t)
		want := dropInHeader + "[agent]\n"
		if tc.wantOff {
			want += "payload_script = \"\"\nextract_payload_zip = false\nallow_payload_revocation_actions = false\n"
		}
		if got := string(DropIn{Profile: profile, Settings: settings}.Content()); got != want {
			t.Errorf("%s: got\n%s", name, got)
		}
	}
}
