// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"fmt"
	"strings"
	"testing"

	hostreport "funlab.casa/omen/internal/shared/report"
)

func TestReportHelpMentionsSizeLimit(t *testing.T) {
	if want := fmt.Sprintf("at most %d KiB", hostreport.MaxSize>>10); !strings.Contains(reportDescription, want) {
		t.Errorf("the help lacks %q:%s", want, reportDescription)
	}
}
