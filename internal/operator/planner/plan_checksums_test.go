// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
)

func TestSavedChecksumsAreAllowedBeforeHostGetsItsAdditions(t *testing.T) {
	saved := []SavedChecksums{
		{File: "image", Version: "v0.2.9", IsImage: true},
		{File: "old", Version: "0.2.0"}, {File: "current", Version: "0.3.0~dev.1"}, {File: "next", Version: "0.4.0"},
	}
	const local, named = "attest = true\nattest_programs = true", "attest = 'base'\nattest_programs = true"
	for name, tc := range map[string]struct {
		line        string
		hasPrograms bool
		stage       keylimestate.Stage
		options     Options
		want        string
	}{
		"turned on":           {line: local, want: "image current"},
		"with an upgrade":     {line: local, options: Options{Version: "0.4.0"}, want: "image current next"},
		"without SSH":         {line: local, options: Options{NoSSH: true}, want: "image current"},
		"other additions":     {line: named, hasPrograms: true, stage: keylimestate.StageChecked, want: "image current"},
		"waiting, and named":  {line: local, hasPrograms: true, stage: keylimestate.StageUnlisted, options: Options{NamedHosts: []string{"auth"}}, want: "image current"},
		"waiting":             {line: local, hasPrograms: true, stage: keylimestate.StageUnlisted},
		"checked, and named":  {line: local, hasPrograms: true, stage: keylimestate.StageChecked, options: Options{NamedHosts: []string{"auth"}}},
		"without the setting": {line: "attest = 'base'"},
	} {
		file := mustParse(t, keylimeFleetFile+tc.line)
		record := keylimestate.Record{
			Settings: &keylimestate.Settings{Programs: tc.hasPrograms, Address: file.Find("auth").KeylimeAddress("agent")},
			Status:   keylimestate.Status{UUID: "a", Added: true}, Programs: &keylimestate.Programs{Stage: tc.stage},
		}
		observed := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: record}})
		observed.Keylime.Format = keylimestate.ProgramsFormat
		host := openbao.Host{TPMIDs: []attest.TPMID{tpmA}, LastSeen: time.Now()}
		host.Report = new(openbao.Report)
		host.Report.Version = "v0.3.0-dev.1"
		host.Report.PackageManager = report.Apt
		observed.Hosts["auth"] = host
		tc.options.SavedChecksums = saved
		var got []string
		for _, d := range mustCompare(t, file, observed, tc.options).Hosts {
			steps := d.Steps.Ordered()
			i := slices.IndexFunc(steps, func(s *Step) bool { return s.Action == AllowChecksums })
			if i < 0 {
				continue
			}
			for _, list := range steps[i].Checksums {
				got = append(got, list.File)
			}
			isSettings := func(c openbao.Change) bool { return c.Path == keylimestate.SettingsPath(observed.AuthPath, "auth") }
			if slices.ContainsFunc(steps[:i].Requests(), isSettings) || !strings.Contains(d.String(), "allow the Keylime agent's image v0.2.9 in runtime policy") {
				t.Errorf("%s: the settings come first, or the plan lacks the image: %s", name, d)
			}
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
