// SPDX-License-Identifier: Apache-2.0

package quarantine

import "testing"

func TestResponseCheck(t *testing.T) {
	for resp, valid := range map[Response]bool{
		{Done, "web1"}: true, {Stopped, "web1"}: true, {Unknown, ""}: true,
		{}: false, {Done, ""}: false, {Done, "web1\n"}: false, {Unknown, "web1"}: false, {"enabled", "web1"}: false,
	} {
		if err := resp.Check(); (err == nil) != valid {
			t.Errorf("%q: %v", resp, err)
		}
	}
}
