// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"cmp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOfSettings(t *testing.T) {
	const key = "seal.pcrs"
	const applied, other = key + " = [7]", key + " = [4]"
	for name, tc := range map[string]struct {
		file, handEdit                 string
		isUnlisted, isOldReport, prune bool
		wantDiffers                    bool
		wantEdited, wantUnpruned       string
	}{
		"unchanged":            {file: applied},
		"changed in the file":  {file: other, wantDiffers: true},
		"edited by hand":       {file: applied, handEdit: other, wantDiffers: true, wantEdited: key},
		"edit copied to file":  {file: other, handEdit: other, wantEdited: key},
		"edit left to host":    {handEdit: other, wantDiffers: true},
		"unlisted":             {isUnlisted: true, wantUnpruned: key},
		"pruned":               {isUnlisted: true, prune: true},
		"unlisted, old report": {isUnlisted: true, isOldReport: true, wantUnpruned: key},
		"pruned, old report":   {isUnlisted: true, isOldReport: true, prune: true},
	} {
		t.Run(name, func(t *testing.T) {
			record := settings.Record{}
			for k, value := range must.Get(settings.Parse(applied))(t) {
				record[k] = settings.Applied{Values: []string{value}, Unlisted: tc.isUnlisted}
			}
			r := new(report.Report)
			settings.AddToReport(r, record, must.Get(settings.Parse(cmp.Or(tc.handEdit, applied)))(t))
			if tc.isOldReport {
				r.Settings = nil
			}
			got := OfSettings(r, must.Get(settings.Parse(tc.file))(t), SettingsOptions{Prune: tc.prune})
			if got.Differs != tc.wantDiffers || strings.Join(got.Edited, " ") != tc.wantEdited || strings.Join(got.Unpruned, " ") != tc.wantUnpruned {
				t.Errorf("got %+v", got)
			}
		})
	}
}
