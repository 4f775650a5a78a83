// SPDX-License-Identifier: Apache-2.0

// Package backup saves what a machine of the site needs after its loss, and reads it again.
//
// A backup has up to two files. The snapshot is OpenBao's own, which the unseal keys protect. The archive is
// a zip file with everything else:
//
//   - files.tar.zst.age is a tar file, compressed with zstd and encrypted with age. Only OpenBao stores the
//     private key.
//   - manifest.json is a [Manifest], with the checksums of that file and the snapshot.
//   - manifest.sig is the machine's Ed25519 signature of the manifest. Anyone can encrypt to a public key, so
//     the signature is what ties an archive to its machine. OpenBao stores the public key.
//
// Start with [Job.Run], which writes a backup, and [Open], which reads one. Package restore puts the
// files back.
package backup
