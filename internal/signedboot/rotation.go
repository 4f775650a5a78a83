// SPDX-License-Identifier: Apache-2.0

package signedboot

// Microsoft has replaced its CA for third parties with one CA for boot loaders and one for option ROMs.
const (
	microsoft2011          = "sha256-48e99b991f57fc52f76149599bff0a58c47154229b9f8d603ac40d3500248507"
	microsoft2023          = "sha256-f6124e34125bee3fe6d79a574eaa7b91c0e7bd9d929c1a321178efd611dad901"
	microsoftOptionROM2023 = "sha256-e5be3e64c6e66a281457ecdece0d6d0787577aad2a3a0144262c10c14ba8d8f1"
)

// The distributions publish these certificates on GitHub for the review of their shim. Each ID is the
// sha256sum of the named file in the named commit.
const (
	// These files are in vathpela/shim-review.
	redHat1    = "sha256-9996c73616ee42f13396c9abfb4b646b538c3c80940474b710afdbe53bf17d32" // 245353f6fd securebootca.cer
	redHat5    = "sha256-40175d4c7c5ab4bd753a493f47952f1d8dcf1c219b836968a693e48bd4766135" // 8a7b550b55 redhatsecurebootca5.cer
	redHat8    = "sha256-72568059455c1774b3668b5fd67ba3578551925adfa52b6999cad549f52e46d6" // e7c9ada745 redhatsecurebootca8.cer
	fedora2012 = "sha256-147dd2dcd70f9b12d721404b53d8b07a511d59bcde747d38a4c33eb279c302db" // cf88467266 fedora-ca.cer
	fedora2020 = "sha256-a3b384810d48f1666d5df01c0684c5f5325b57ef5dee5223d9bf66aeefef332e" // 9f48877592 fedora-ca-20200709.cer

	// These files are in AlmaLinux/shim-review.
	alma1 = "sha256-ce56973eebadbc4cee8313064d471026c636b66ea7995f26eb5b47eda8780f38" // ee637b967c almalinux-sb-cert-1.der
	alma2 = "sha256-819ec84d74b8a0814ec5fdf20eabf5db484e6180b229418299e21504acb003d9" // ee637b967c almalinux-sb-cert-2.der
	alma3 = "sha256-3d5c198dc5849ce40d55d6a88fcac398327d84d6aa25e0b91e89757b727e6dea" // ee637b967c almalinux-sb-cert-3.der

	// These files are in oracle/shim-review.
	oracleKernel1   = "sha256-de8e990b0061b876e56a1d54e2c2d602cdb6dfc40301c0a9b3699cb8c53f9f67" // c2963d4df6 oraclesecureboot-202204-kernel-1.cer
	oracleKernel2   = "sha256-b57d9056561fd725551172515f2477863de9425cb0c9a49ed231f7aa924ccae8" // e6d9904eb5 oraclesecureboot-202204-kernel-2.cer
	oracleKernelARM = "sha256-77ba4a01ac1341d9184a992874aec5f6bc35225314ea8cee1f3063602e80fdab" // e6d9904eb5 oraclesecureboot-202204-kernel-2-aarch64.cer
	oracle2025      = "sha256-e386f22ff3fb8c9b36256bdc2d0cb2c866398c75e4cc4f7ae6da2739237f0cac" // 564cee9091 oraclesecureboot-202502-ol-ca.cer
)

// successorsOf returns the signers that an accepted signer covers. Two CAs cover each other only if
// the vendor still uses both, so that no host gains a retired CA.
func successorsOf(id string) []string {
	switch id {
	case microsoft2011, microsoft2023:
		return []string{microsoft2011, microsoft2023, microsoftOptionROM2023}
	case redHat1, redHat5, redHat8:
		return []string{redHat5, redHat8}
	case fedora2012:
		return []string{fedora2020}
	case alma1, alma2:
		return []string{alma3}
	case oracleKernel1, oracleKernel2, oracleKernelARM:
		return []string{oracle2025}
	}
	return nil
}
