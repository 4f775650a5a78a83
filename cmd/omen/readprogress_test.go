// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
)

func TestReadProgressIsSilentWithoutTerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		stop := (&session{stderr: &stderr}).showReadProgress(new(openbao.Client))
		time.Sleep(time.Minute) // on synctest's clock
		stop()
		if stderr.Len() > 0 {
			t.Errorf("got %q", &stderr)
		}
	})
}
