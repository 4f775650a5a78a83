// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/google/go-tpm/tpm2"
)

const (
	// maxExaminedBoots limits how far back a diagnosis goes. Each boot takes a binary search.
	maxExaminedBoots = 50
	// maxIncompleteAttestations limits how many consecutive attestations without a result are skipped.
	maxIncompleteAttestations = 20
)

// A pushAttestation is one round of evidence from a push agent.
type pushAttestation struct {
	index    int
	complete bool // whether the verifier has evaluated it; the fields below are set only then
	passed   bool
	clock    tpm2.TPMSClockInfo // from the verified quote
}

// A pushHistory reads an attestation that the verifier has stored for a push agent, given its index
// or "latest". The verifier does not reveal why a push agent has failed, so the controller has to
// derive that from the evidence.
type pushHistory func(ctx context.Context, index string) (pushAttestation, error)

// lastComplete returns the newest complete attestation up to index. If there is none, the result is
// not complete.
func (read pushHistory) lastComplete(ctx context.Context, index string) (pushAttestation, error) {
	for range maxIncompleteAttestations {
		a, err := read(ctx, index)
		if err != nil || a.complete || a.index == 0 {
			return a, err
		}
		index = strconv.Itoa(a.index - 1)
	}
	return pushAttestation{}, errors.New("too many attestations are incomplete")
}

// startOfBoot returns the first complete attestation of the boot that last belongs to, and the
// complete attestation before that, if there is one.
func (read pushHistory) startOfBoot(ctx context.Context, last pushAttestation) (first, previous pushAttestation, err error) {
	first = last
	for low := 0; low < first.index; {
		middle := low + (first.index-low)/2
		a, err := read.lastComplete(ctx, strconv.Itoa(middle))
		if err != nil {
			return first, previous, err
		}
		if a.complete && a.clock.ResetCount == last.clock.ResetCount {
			first = a
		} else {
			previous = a
			low = middle + 1
		}
	}
	return first, previous, nil
}

// A pushBoot holds the first and the last complete attestation of one boot.
type pushBoot struct{ first, last pushAttestation }

// boots returns the most recent boots, oldest first, and reports whether there are no others.
func (read pushHistory) boots(ctx context.Context) (boots []pushBoot, all bool, err error) {
	last, err := read.lastComplete(ctx, "latest")
	if err != nil {
		return nil, false, err
	}
	for last.complete && len(boots) < maxExaminedBoots {
		first, previous, err := read.startOfBoot(ctx, last)
		if err != nil {
			return nil, false, err
		}
		boots = append(boots, pushBoot{first, last})
		last = previous
	}
	slices.Reverse(boots)
	return boots, !last.complete, nil
}

// diagnose examines both ends of each boot. A violation stays in the host's logs until the end of a
// boot, and a power loss affects the clock from its start.
func (read pushHistory) diagnose(ctx context.Context) (diagnosis, error) {
	boots, all, err := read.boots(ctx)
	if err != nil {
		return unexplained, err
	}
	lostPower := false
	var accepted tpm2.TPMSClockInfo
	for _, boot := range boots {
		if !boot.last.passed && isClockAcceptable(boot.last.clock, accepted) {
			return violation, nil
		}
		if !boot.first.passed && !isClockAcceptable(boot.first.clock, accepted) && boot.first.clock.ResetCount > accepted.ResetCount {
			lostPower = true
		}
		if boot.last.passed {
			accepted = boot.last.clock
		}
	}
	if !lostPower || !all {
		return unexplained, nil
	}
	return powerLossWith(boots[len(boots)-1].last.clock), nil
}

// isClockAcceptable reports whether the verifier would go on to evaluate its policies for a quote
// with this clock, after it has accepted the previous one.
func isClockAcceptable(clock, previous tpm2.TPMSClockInfo) bool {
	return clock.Safe && clock.Clock > previous.Clock && clock.ResetCount >= previous.ResetCount && clock.RestartCount >= previous.RestartCount
}
