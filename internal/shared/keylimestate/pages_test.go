// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"fmt"
	"strings"
	"testing"
)

func TestReadFleetStopsEndlessPages(t *testing.T) {
	pages := 0
	_, err := ReadFleet(func(string) (*Fleet, error) {
		pages++
		if pages > 30_000 {
			return new(Fleet), nil
		}
		return &Fleet{Next: fmt.Sprintf("web%09d", pages)}, nil
	})
	if err == nil || !strings.HasSuffix(err.Error(), "the list has more than 20000 pages") {
		t.Errorf("got %v after %d pages", err, pages)
	}
}
