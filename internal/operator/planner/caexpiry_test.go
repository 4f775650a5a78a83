// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/pemutil"
)

func TestExpiryWarningCoversOnlyThePathToTheRoot(t *testing.T) {
	valid := testca.NewWithExpiry(t, "valid", time.Now().AddDate(1, 0, 0))
	expiring := testca.NewWithExpiry(t, "expiring", time.Now().Add(time.Minute))
	for name, tc := range map[string]struct {
		chain       []byte
		wantWarning bool
	}{
		"issuer expires":       {slices.Concat(expiring.Bundle(), valid.RootPEM), true},
		"another root expires": {slices.Concat(valid.Bundle(), expiring.RootPEM), false},
	} {
		t.Run(name, func(t *testing.T) {
			chain, err := pemutil.ParseCertificates(tc.chain)
			must.OK(t, err)
			observed := newObservedWithServingHost(t)
			observed.Time = time.Now()
			observed.CAChains["pki_int"] = chain
			diff, err := Compare(mustParse(t, oneHostFile), observed, Options{})
			must.OK(t, err)
			if warnings := fmt.Sprint(diff.Warnings); strings.Contains(warnings, "cannot be valid for") != tc.wantWarning {
				t.Errorf("the warnings are %s", warnings)
			}
		})
	}
}
