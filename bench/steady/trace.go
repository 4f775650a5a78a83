// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/testutil/baotest"
)

// A Trace counts the requests in OpenBao's audit log. A key names the activity, the operation and the
// path, as in "check-in: read pki_int/ca_chain". Host names and serial numbers are placeholders.
type Trace map[string]float64

// These are the names of the traced activities. For a host with secrets, withSecretsSuffix is
// appended to the name.
const (
	activityCheckIn   = "check-in"
	activityRenewal   = "renewal"
	withSecretsSuffix = " with secrets"
)

var serialNumberPattern = regexp.MustCompile(`[0-9a-f]{2}([:-][0-9a-f]{2}){7,}`)

// A tracer records the requests of one host. No other client may use the server meanwhile.
type tracer struct {
	auditFile  string
	host       string
	hasSecrets bool
}

// record runs an activity, and adds its requests to the trace.
func (t tracer) record(ctx context.Context, trace Trace, activity string, run func(context.Context) error) error {
	if t.hasSecrets {
		activity += withSecretsSuffix
	}
	file, err := os.Open(t.auditFile)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	if _, err := file.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	if err := run(ctx); err != nil {
		return fmt.Errorf("%s: %w", activity, err)
	}
	hostName := regexp.MustCompile(`/` + regexp.QuoteMeta(t.host) + `([./])`)
	for entries := json.NewDecoder(file); entries.More(); {
		var entry baotest.AuditEntry
		if err := entries.Decode(&entry); err != nil {
			return fmt.Errorf("read the audit log: %w", err)
		}
		if entry.Type == "request" {
			path := hostName.ReplaceAllString(entry.Request.Path, "/HOST$1")
			path = serialNumberPattern.ReplaceAllString(path, "SERIAL")
			trace[activity+": "+entry.Request.Operation+" "+path]++
		}
	}
	return nil
}

// requests returns the number of requests of an activity.
func (t Trace) requests(activity string) (total float64) {
	for key, count := range t {
		if strings.HasPrefix(key, activity+": ") {
			total += count
		}
	}
	return total
}
