// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"net/http"
	"testing"
	"time"
)

// TestClockOffset checks that the offset is taken from the Date header even of an error response,
// and that a missing or malformed header leaves it unchanged.
func TestClockOffset(t *testing.T) {
	var date string
	n := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header()["Date"] = []string{date}
		errorHandler(403, "no")(w, r)
	})
	client := newClientForNodes(t, n)
	if offset, known := client.ClockOffset(); known {
		t.Errorf("before the first answer: %s", offset)
	}
	futureDate := time.Now().Add(10 * time.Minute).UTC().Format(http.TimeFormat)
	for _, date = range []string{"", "yesterday", futureDate, "", "\x1b[2J"} {
		_, _, err := client.Challenge(t.Context(), challengeRequest())
		_ = asError(t, err)
		offset, known := client.ClockOffset()
		if date == futureDate && (!known || (offset-10*time.Minute).Abs() > 5*time.Second) {
			t.Errorf("%s, %t", offset, known)
		}
	}
	if offset, known := client.ClockOffset(); !known || offset < 9*time.Minute {
		t.Errorf("offset was lost: %s, %t", offset, known)
	}
}
