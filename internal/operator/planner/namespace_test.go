// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"strings"
	"testing"
)

func TestCompareRejectsFleetOfAnotherNamespace(t *testing.T) {
	_, err := Compare(mustParse(t, "namespace = 'staging'\n"+serverLine), newEmptyObserved(), Options{})
	if err == nil || !strings.Contains(err.Error(), "whose hosts use the root namespace") {
		t.Errorf("got %v", err)
	}
}
