// SPDX-License-Identifier: Apache-2.0

package vendors_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
)

// subjectByVendor maps each vendor to a string that the subjects of its certificates must contain.
var subjectByVendor = map[string]string{
	"AMD": "O=Advanced Micro Devices", "Google": "O=Google LLC", "Infineon": "O=Infineon Technologies AG",
	"Intel": "CN=www.intel.com", "Microsoft": "O=Microsoft Corporation", "NationZ": "O=Nationz Technologies Inc",
	"NSING": "O=NSING Technologies Pte. Ltd.", "Nuvoton": "O=Nuvoton Technology Corporation",
	"STMicroelectronics": "O=STMicroelectronics NV",
}

var classes = []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual}

func listCertificates(t testing.TB) []vendors.Certificate {
	t.Helper()
	all, err := vendors.List()
	must.OK(t, err)
	return all
}

func parseCertificate(t testing.TB, c vendors.Certificate) *x509.Certificate {
	t.Helper()
	cert, err := x509.ParseCertificate(c.DER)
	must.OK(t, err)
	return cert
}

// TestMetadataMatchesCertificates checks that the metadata before each certificate describes that
// certificate correctly.
func TestMetadataMatchesCertificates(t *testing.T) {
	knownSources := readSourceCounts(t)
	for _, c := range listCertificates(t) {
		cert := parseCertificate(t, c)
		if got := cert.Subject.String(); got != c.Subject || !strings.Contains(got, subjectByVendor[c.Vendor]) || subjectByVendor[c.Vendor] == "" {
			t.Errorf("%s: subject of %s is %s", c.Subject, c.Vendor, got)
		}
		if got := fmt.Sprintf("%x", sha256.Sum256(c.DER)); got != c.SHA256 {
			t.Errorf("%s: SHA-256 %s", c.Subject, got)
		}
		if got := cert.NotAfter.UTC().Truncate(24 * time.Hour); !got.Equal(c.NotAfter) {
			t.Errorf("%s: not after %s", c.Subject, got)
		}
		for _, source := range allSources(c.Source, c.AlsoIn) {
			if _, known := knownSources[source]; !known {
				t.Errorf("%s: source %q is not in SOURCES", c.Subject, source)
			}
		}
		if c.Path == "" {
			t.Errorf("%s: no path", c.Subject)
		}
	}
}

// TestBundleContainsOnlyStrongCAs checks that each certificate is a CA certificate with a
// strong key, and that its Note mentions any anomaly.
func TestBundleContainsOnlyStrongCAs(t *testing.T) {
	seen := map[string]bool{}
	day := bundleDate(t)
	for _, c := range listCertificates(t) {
		cert := parseCertificate(t, c)
		if seen[c.SHA256] {
			t.Errorf("%s is there twice", c.Subject)
		}
		seen[c.SHA256] = true
		if !cert.BasicConstraintsValid || !cert.IsCA || cert.KeyUsage&x509.KeyUsageCertSign == 0 {
			t.Errorf("%s is not a CA", c.Subject)
		}
		switch k := cert.PublicKey.(type) {
		case *rsa.PublicKey:
			if k.N.BitLen() < 2048 || k.E != 65537 {
				t.Errorf("%s: RSA of %d bits, exponent %d", c.Subject, k.N.BitLen(), k.E)
			}
		case *ecdsa.PublicKey:
			if k.Params().BitSize < 256 {
				t.Errorf("%s: curve %s", c.Subject, k.Params().Name)
			}
		default:
			t.Errorf("%s: key %T", c.Subject, k)
		}
		selfSigned := cert.CheckSignatureFrom(cert) == nil // also false if the root is self-signed with SHA-1
		if c.Use == "root" && !selfSigned && c.Note == "" {
			t.Errorf("%s: no note says why a root has no sound signature of its own", c.Subject)
		}
		if cert.NotAfter.Before(day) && !strings.Contains(c.Note, "expired") {
			t.Errorf("%s: no note says that it is expired", c.Subject)
		}
		if strings.Contains(strings.ToLower(c.Subject), "swtpm") {
			t.Errorf("%s issues for software TPMs", c.Subject)
		}
	}
}

// TestRootsByClass checks that each root is in the bundle of its class and in no other bundle.
func TestRootsByClass(t *testing.T) {
	for _, class := range classes {
		var want []string
		for _, c := range listCertificates(t) {
			if c.Use == "root" && c.Class == class {
				want = append(want, c.SHA256)
			}
		}
		if got := fingerprints(vendors.Roots(class)); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", class, got, want)
		}
	}
	if got := vendors.Roots(attest.ClassUncertified); got != nil {
		t.Errorf("class uncertified has roots: %s", got)
	}
}

func fingerprints(bundle []byte) (list []string) {
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		list = append(list, fmt.Sprintf("%x", sha256.Sum256(block.Bytes)))
	}
	return list
}

// TestIntermediatesChainOnlyToTheirClass checks that each intermediate chains to a root of its
// declared class, and to no root of another class.
func TestIntermediatesChainOnlyToTheirClass(t *testing.T) {
	want := fingerprints(vendors.Intermediates())
	day := bundleDate(t)
	var got []string
	intermediates := newPool(vendors.Intermediates())
	roots := map[attest.EKClass]*x509.CertPool{}
	for _, class := range classes {
		roots[class] = newPool(vendors.Roots(class))
	}
	for _, c := range listCertificates(t) {
		if c.Use != "intermediate" {
			continue
		}
		got = append(got, c.SHA256)
		for _, class := range classes {
			_, err := parseCertificate(t, c).Verify(x509.VerifyOptions{
				Roots: roots[class], Intermediates: intermediates, CurrentTime: day, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
			})
			if (err == nil) != (class == c.Class) {
				t.Errorf("%s, class %s: %v", c.Subject, class, err)
			}
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func newPool(bundle []byte) *x509.CertPool {
	p := x509.NewCertPool()
	p.AppendCertsFromPEM(bundle)
	return p
}

// TestNonSelfSignedRoots checks the bundled roots that are not self-signed. Each
// must be a trust anchor of its own, so no chain may lead from it to another bundled CA. If its
// issuer is bundled, the two certificates must encode the issuer's name differently.
func TestNonSelfSignedRoots(t *testing.T) {
	countByIssuer := map[string]int{}
	all := listCertificates(t)
	for _, c := range all {
		cert := parseCertificate(t, c)
		if c.Use != "root" || bytes.Equal(cert.RawIssuer, cert.RawSubject) {
			continue
		}
		countByIssuer[cert.Issuer.CommonName]++
		for _, candidate := range all {
			issuer := parseCertificate(t, candidate)
			if bytes.Equal(issuer.RawSubject, cert.RawIssuer) {
				t.Errorf("%s is below %s", c.Subject, candidate.Subject)
			}
			if issuer.Subject.String() == cert.Issuer.String() && cert.CheckSignatureFrom(issuer) != nil {
				t.Errorf("%s is not signed by %s", c.Subject, candidate.Subject)
			}
		}
	}
	want := map[string]int{
		"AMD Root CA R4": 1, "STM TPM ECC Root CA 01": 4,
		"GlobalSign Trusted Platform Module Root CA": 1, "GlobalSign Trusted Platform Module ECC Root CA": 1,
	}
	if !maps.Equal(countByIssuer, want) {
		t.Errorf("signed by %v, want %v", countByIssuer, want)
	}
}

func TestCertificateCountsPerVendor(t *testing.T) {
	got := map[string][2]int{}
	for _, c := range listCertificates(t) {
		n := got[c.Vendor]
		if c.Use == "root" {
			n[0]++
		} else {
			n[1]++
		}
		got[c.Vendor] = n
	}
	want := map[string][2]int{ // number of roots, number of intermediates
		"AMD": {5, 66}, "Google": {2, 5}, "Infineon": {6, 136}, "Intel": {2, 54}, "Microsoft": {1, 2},
		"NationZ": {1, 3}, "NSING": {2, 10}, "Nuvoton": {16, 4}, "STMicroelectronics": {8, 17},
	}
	if !maps.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

// TestConcatenatedBundlesParse checks that verify.ParseRoots accepts the built-in bundles, even
// when they are appended to another bundle.
func TestConcatenatedBundlesParse(t *testing.T) {
	bundles := map[attest.EKClass][]byte{}
	for _, class := range classes {
		first := strings.TrimSpace(string(vendors.Roots(class)))
		bundles[class] = append([]byte(first), vendors.Roots(class)...)
	}
	_, err := verify.ParseRoots(bundles, vendors.Intermediates())
	must.OK(t, err)
}

// TestSourceCertificatesAreAccountedFor checks that every certificate in the sources is
// either built in or listed in LEFTOUT with a reason.
func TestSourceCertificatesAreAccountedFor(t *testing.T) {
	builtin := map[string]bool{}
	count := map[string]int{}
	for _, c := range listCertificates(t) {
		builtin[c.SHA256] = true
		for _, source := range allSources(c.Source, c.AlsoIn) {
			count[source]++
		}
	}
	for _, omitted := range readOmittedCertificates(t) {
		if builtin[omitted.sha256] {
			t.Errorf("%s is built in", omitted.subject)
		}
		builtin[omitted.sha256] = true
		if sum, err := hex.DecodeString(omitted.sha256); err != nil || len(sum) != sha256.Size {
			t.Errorf("%s: SHA-256 %q", omitted.subject, omitted.sha256)
		}
		day, err := time.Parse(time.DateOnly, omitted.notAfter)
		if err != nil || omitted.subject == "" || omitted.path == "" || omitted.reason == "" {
			t.Errorf("incomplete: %+v", omitted)
		}
		if day.Before(bundleDate(t)) != strings.Contains(omitted.reason, "expired") {
			t.Errorf("%s: not after %s, and left out because %s", omitted.subject, omitted.notAfter, omitted.reason)
		}
		for _, source := range allSources(omitted.source, omitted.alsoIn) {
			count[source]++
		}
	}
	if want := readSourceCounts(t); !maps.Equal(count, want) {
		t.Errorf("%v, want %v", count, want)
	}
}

// allSources returns the names of all sources that contain a certificate, given its Source and
// AlsoIn fields.
func allSources(source, alsoIn string) []string {
	if alsoIn == "" {
		return []string{source}
	}
	return append(strings.Split(alsoIn, ", "), source)
}

func readFile(t testing.TB, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	must.OK(t, err)
	return string(text)
}

var (
	sourceEntryPattern = regexp.MustCompile(`(?m)^source +(\S+)\n((?:  .*\n)+)`)
	certCountPattern   = regexp.MustCompile(`(?m)^  holds +(\d+) certificate`)
	dateLinePattern    = regexp.MustCompile(`As of (\d{4}-\d\d-\d\d)\.`)
)

// readSourceCounts parses SOURCES and returns the number of certificates in each source. It also
// checks that each entry states its origin, version and license.
func readSourceCounts(t testing.TB) map[string]int {
	t.Helper()
	found := map[string]int{}
	for _, m := range sourceEntryPattern.FindAllStringSubmatch(readFile(t, "SOURCES"), -1) {
		for _, line := range []string{"  origin ", "  taken ", "  licence "} {
			if !strings.Contains(m[2], line) {
				t.Errorf("SOURCES: %s has no line%s", m[1], line)
			}
		}
		countMatch := certCountPattern.FindStringSubmatch(m[2])
		if countMatch == nil {
			t.Fatalf("SOURCES does not say what %s holds", m[1])
		}
		n, err := strconv.Atoi(countMatch[1])
		must.OK(t, err)
		found[m[1]] = n
	}
	return found
}

// bundleDate returns the date on which the bundle was assembled, according to SOURCES.
func bundleDate(t testing.TB) time.Time {
	t.Helper()
	m := dateLinePattern.FindStringSubmatch(readFile(t, "SOURCES"))
	if m == nil {
		t.Fatal("SOURCES has no day")
	}
	day, err := time.Parse(time.DateOnly, m[1])
	must.OK(t, err)
	return day
}

type omittedCertificate struct{ sha256, subject, notAfter, source, path, alsoIn, reason string }

// readOmittedCertificates parses the file LEFTOUT.
func readOmittedCertificates(t testing.TB) (all []omittedCertificate) {
	t.Helper()
	for entry := range strings.SplitSeq(strings.TrimSpace(readFile(t, "LEFTOUT")), "\n\n") {
		if strings.HasPrefix(entry, "#") {
			continue
		}
		lines := strings.Split(entry, "\n")
		omitted := omittedCertificate{sha256: lines[0]}
		for _, line := range lines[1:] {
			for key, field := range map[string]*string{
				"subject": &omitted.subject, "not after": &omitted.notAfter, "source": &omitted.source,
				"path": &omitted.path, "also in": &omitted.alsoIn, "why": &omitted.reason,
			} {
				if value, found := strings.CutPrefix(line, "  "+key+" "); found {
					*field = value
				}
			}
		}
		all = append(all, omitted)
	}
	return all
}
