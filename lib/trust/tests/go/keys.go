// The keys that all cases share, and their signature algorithms.

package main

import (
	"crypto"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	_ "crypto/sha1"
	_ "crypto/sha512"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"math/big"
)

type algorithm struct {
	id      []byte
	options crypto.SignerOpts
}

type key struct {
	// The SubjectPublicKeyInfo.
	info       []byte
	private    crypto.Signer
	algorithms []algorithm
}

func (k *key) sign(message []byte, with algorithm) []byte {
	if hash := with.options.HashFunc(); hash != 0 {
		state := hash.New()
		state.Write(message)
		message = state.Sum(nil)
	}
	return must(k.private.Sign(rand.Reader, message, with.options))
}

// Most certificates have one of the common keys, which are fast.
type keyPool struct{ common, rare []*key }

func newKeyPool() keyPool {
	var pool keyPool
	for range 8 {
		pool.common = append(pool.common, ecdsaKey(elliptic.P256()), ed25519Key())
	}
	pool.rare = []*key{
		ecdsaKey(elliptic.P224()), ecdsaKey(elliptic.P384()), ecdsaKey(elliptic.P521()),
		rsaKey(1024), rsaKey(2047), rsaKey(2048), rsaKey(2048), rsaKey(3072),
	}
	// No signature is valid for these, so any private key will do.
	ecPoint := must(pool.common[0].private.(*ecdsa.PrivateKey).PublicKey.Bytes())
	ecdsaID := oid("1.2.840.10045.2.1")
	rsaID := oid("1.2.840.113549.1.1.1")
	oversized := must(asn1.Marshal(new(big.Int).SetBit(big.NewInt(1), 8192, 1)))
	for _, info := range [][]byte{
		must(x509.MarshalPKIXPublicKey(must(ecdh.X25519().GenerateKey(rand.Reader)).PublicKey())),
		sequence(sequence(oid("1.3.101.113")), bits(make([]byte, 57))),
		sequence(sequence(oid("1.2.840.10040.4.1"), sequence(integer(23), integer(11), integer(4))), bits(integer(8))),
		sequence(sequence(ecdsaID, oid("1.3.132.0.10")), bits(ecPoint)),
		sequence(sequence(ecdsaID, oid("1.2.840.10045.3.1.7")), bits(append([]byte{2}, ecPoint[1:33]...))),
		sequence(sequence(rsaID), bits(sequence(integer(3233), integer(17)))),
		sequence(sequence(rsaID, null), bits(sequence(oversized, integer(65537)))),
	} {
		pool.rare = append(pool.rare, &key{info, pool.common[1].private, pool.common[1].algorithms})
	}
	return pool
}

func newKey(private crypto.Signer, algorithms ...algorithm) *key {
	return &key{must(x509.MarshalPKIXPublicKey(private.Public())), private, algorithms}
}

func ed25519Key() *key {
	_, private, err := ed25519.GenerateKey(rand.Reader)
	return newKey(must(private, err),
		algorithm{sequence(oid("1.3.101.112")), crypto.Hash(0)},
		algorithm{sequence(oid("1.3.101.112"), null), crypto.Hash(0)},
		algorithm{sequence(oid("1.2.840.10045.4.3.2")), crypto.Hash(0)},
	)
}

func ecdsaKey(curve elliptic.Curve) *key {
	return newKey(must(ecdsa.GenerateKey(curve, rand.Reader)),
		algorithm{sequence(oid("1.2.840.10045.4.3.2")), crypto.SHA256},
		algorithm{sequence(oid("1.2.840.10045.4.3.2"), null), crypto.SHA256},
		algorithm{sequence(oid("1.2.840.10045.4.3.3")), crypto.SHA384},
		algorithm{sequence(oid("1.2.840.10045.4.3.4")), crypto.SHA512},
		algorithm{sequence(oid("1.2.840.10045.4.3.1")), crypto.SHA224},
		algorithm{sequence(oid("1.2.840.10045.4.1")), crypto.SHA1},
		// The certificate names another hash than was used.
		algorithm{sequence(oid("1.2.840.10045.4.3.3")), crypto.SHA256},
	)
}

func rsaKey(size int) *key {
	pkcs1 := func(number int) []byte { return oid(fmt.Sprint("1.2.840.113549.1.1.", number)) }
	pss := func(hash crypto.Hash, number, maskNumber, saltLength int, hashParameters []byte) algorithm {
		id := func(number int) []byte {
			return sequence(oid(fmt.Sprint("2.16.840.1.101.3.4.2.", number)), hashParameters)
		}
		parameters := sequence(
			tagged(constructed|0, id(number)),
			tagged(constructed|1, sequence(pkcs1(8), id(maskNumber))),
			tagged(constructed|2, integer(saltLength)),
		)
		return algorithm{sequence(pkcs1(10), parameters), &rsa.PSSOptions{Hash: hash, SaltLength: saltLength}}
	}
	algorithms := []algorithm{
		{sequence(pkcs1(11), null), crypto.SHA256},
		{sequence(pkcs1(11)), crypto.SHA256},
		{sequence(pkcs1(12), null), crypto.SHA384},
		{sequence(pkcs1(13), null), crypto.SHA512},
		{sequence(pkcs1(5), null), crypto.SHA1},
		pss(crypto.SHA256, 1, 1, 32, null),
		pss(crypto.SHA256, 1, 1, 32, nil),
		pss(crypto.SHA256, 1, 1, 20, null),
		pss(crypto.SHA256, 1, 2, 32, null),
		pss(crypto.SHA384, 2, 2, 48, null),
	}
	if size > 1024 {
		algorithms = append(algorithms, pss(crypto.SHA512, 3, 3, 64, null))
	}
	return newKey(must(rsa.GenerateKey(rand.Reader, size)), algorithms...)
}
