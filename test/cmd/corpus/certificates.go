// SPDX-License-Identifier: Apache-2.0

package main

import (
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/attest/verify"
)

// builtInRoots returns the roots and intermediates that an auth mount trusts if only
// builtin_roots=true is set.
func builtInRoots() (*verify.Roots, error) {
	bundles := map[attest.EKClass][]byte{}
	for _, class := range []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual} {
		bundles[class] = vendors.Roots(class)
	}
	return verify.ParseRoots(bundles, vendors.Intermediates())
}

// checkEK verifies an EK certificate against the built-in roots, as the plugin does, and compares
// the outcome with the row's expectation.
func checkEK(dir string, row listRow) error {
	nvData, err := os.ReadFile(filepath.Join(dir, row["file"]))
	if err != nil {
		return err
	}
	roots, err := builtInRoots()
	if err != nil {
		return err
	}
	ek, err := verify.CheckEK(nvData, nil, roots, time.Now())
	expected := row["expected"]
	_, class, _ := strings.Cut(expected, "class ")
	switch {
	case strings.HasPrefix(expected, "accepted once the chip's own chain"):
		return checkOnlyIssuerMissing(err)
	case !strings.HasPrefix(expected, "accepted"):
		return fmt.Errorf("no check for %q", expected)
	case err != nil:
		return fmt.Errorf("expected %q: %w", expected, err)
	case class != "" && !strings.HasPrefix(class, string(ek.Class)):
		return fmt.Errorf("expected %q: it is %s", expected, ek.Class)
	case strings.Contains(expected, "agent"):
		return checkAgentAcceptsEKCert(nvData)
	}
	return nil
}

// checkOnlyIssuerMissing checks that verification failed, and only because an issuer certificate is
// missing.
func checkOnlyIssuerMissing(err error) error {
	if err == nil {
		return errors.New("expected to lack its issuer, and has it")
	}
	if !strings.Contains(err.Error(), "chain is incomplete: missing issuer") {
		return fmt.Errorf("expected to lack its issuer alone: %w", err)
	}
	return nil
}

// checkAgentAcceptsEKCert checks that omen-agent accepts the data from a TPM's NV index as its
// ek_certificate.
func checkAgentAcceptsEKCert(nvData []byte) error {
	der, rest, err := attest.CutCertificate(nvData)
	if err == nil && len(attest.TrimPadding(rest)) > 0 {
		err = errors.New("something is behind it")
	}
	if err == nil {
		err = host.Config{EKCertificate: der}.Check()
	}
	if err != nil {
		return fmt.Errorf("as the agent's ek_certificate: %w", err)
	}
	return nil
}

// checkCA checks that a vendor's CA certificate is either built in or listed in
// attest/vendors/LEFTOUT.
func checkCA(dir string, row listRow) error {
	der, err := os.ReadFile(filepath.Join(dir, row["file"]))
	if err != nil {
		return err
	}
	if block, _ := pem.Decode(der); block != nil {
		der = block.Bytes
	}
	if der, _, err = attest.CutCertificate(der); err != nil {
		return err
	}
	list, err := vendors.List()
	if err != nil {
		return err
	}
	leftOut, err := os.ReadFile(filepath.Join("attest", "vendors", "LEFTOUT"))
	if err != nil {
		return err
	}
	sum := fmt.Sprintf("%x", sha256.Sum256(der))
	isBuiltIn := slices.ContainsFunc(list, func(c vendors.Certificate) bool { return c.SHA256 == sum })
	if !isBuiltIn && !strings.Contains(string(leftOut), "\n"+sum+"\n") {
		return fmt.Errorf("%s is neither built in nor in LEFTOUT", sum)
	}
	return nil
}
