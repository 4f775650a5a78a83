// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestPayloadsAreOffUnlessSiteHasDecided(t *testing.T) {
	const stock = "payload_script = \"autorun.sh\"\nextract_payload_zip = true\nallow_payload_revocation_actions = true"
	const noScript, noArchives, noActions = "payload_script = \"\"\n", "extract_payload_zip = false\n", "allow_payload_revocation_actions = false\n"
	const allOff = noScript + noArchives + noActions
	for name, tc := range map[string]struct {
		profile, file, text, variable, want string
		withoutAttest                       bool
	}{
		"nothing set":            {want: allOff},
		"Keylime's file":         {text: stock, want: allOff},
		"a distribution's value": {file: "../../usr/etc/keylime/agent.conf", text: `payload_script = "run.sh"`, want: allOff},
		"another script":         {text: `payload_script = "run.sh"`},
		"another script, but no revocation actions": {text: noActions + `payload_script = "run.sh"`},
		"no script":              {text: noScript, want: noArchives + noActions},
		"no archives":            {file: "agent.conf.d/10-site.conf", text: noArchives, want: noScript + noActions},
		"no revocation actions":  {text: noActions, want: noScript + noArchives},
		"off after the drop-in":  {file: "agent.conf.d/60-payloads.conf", text: noActions, want: noScript + noArchives},
		"all off":                {text: allOff},
		"turned on again":        {file: "agent.conf.d/60-payloads.conf", text: `payload_script = "autorun.sh"`},
		"off in the environment": {variable: "KEYLIME_AGENT_EXTRACT_PAYLOAD_ZIP=false", want: noScript + noActions},
		"environment file":       {text: noScript, variable: "KEYLIME_AGENT_PAYLOAD_SCRIPT="},
		"on in the environment":  {variable: "KEYLIME_AGENT_PAYLOAD_SCRIPT=autorun.sh"},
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
		want := dropInHeader + "[agent]\n" + tc.want
		if got := string(DropIn{Profile: profile, Settings: settings}.Content()); got != want {
			t.Errorf("%s: got\n%s", name, got)
		}
	}
}
