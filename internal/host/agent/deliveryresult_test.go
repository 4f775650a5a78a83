// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/install"
)

func TestDeliveryByOtherProcessSucceedsOnlyIfStillInstalled(t *testing.T) {
	for name, tc := range map[string]struct {
		delivery       install.Delivery
		unreadable     bool
		wantErr        string
		wantRolledBack bool
	}{
		"installed":        {install.Delivery{Generation: 1}, false, "<nil>", false},
		"other generation": {install.Delivery{Generation: 2}, false, "rolled back", true},
		"earlier failure":  {install.Delivery{Generation: 1, Err: errors.New("no reload")}, false, "no reload", true},
		"unreadable":       {install.Delivery{Generation: 1}, true, "", false},
	} {
		a, root := newAgentWithTenant(t)
		if tc.unreadable {
			makeUnreadable(t, filepath.Join(root, install.DefaultStateDir, "keylime"))
		}
		d := a.sets()[0].readDeliveryResult(&tc.delivery)
		if (d.Err == nil) != (name == "installed") || !strings.Contains(fmt.Sprint(d.Err), tc.wantErr) || d.RolledBack != tc.wantRolledBack {
			t.Errorf("%s: rolled back: %t, %v", name, d.RolledBack, d.Err)
		}
	}
}
