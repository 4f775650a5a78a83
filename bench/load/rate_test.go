// SPDX-License-Identifier: Apache-2.0

package load

import "testing"

// The binomial distribution puts the interval for 100 values between the 40th and the 61st.
func TestConfidenceIntervalOfMedian(t *testing.T) {
	var a, b []float64
	for i := 100; i > 0; i-- {
		a = append(a, float64(2*i))
		b = append(b, 2)
	}
	const want = "51.000, 95 % interval 40.000 to 61.000, of 100 pairs"
	if got := DescribeRatio(a, b); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
