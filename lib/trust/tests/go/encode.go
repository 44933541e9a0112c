// Writes certificates field by field, because x509.CreateCertificate refuses many of those that we need.

package main

import (
	"crypto/x509"
	"encoding/asn1"
	"slices"
)

const (
	tagBoolean         = 0x01
	tagInteger         = 0x02
	tagBitString       = 0x03
	tagOctetString     = 0x04
	tagOID             = 0x06
	tagUTF8String      = 0x0c
	tagPrintableString = 0x13
	tagUTCTime         = 0x17
	tagGeneralizedTime = 0x18
	tagSet             = 0x31
	primitive          = 0x80
	constructed        = 0xa0

	tagEmail     = primitive | 1
	tagDNS       = primitive | 2
	tagDirectory = constructed | 4
	tagURI       = primitive | 6
	tagAddress   = primitive | 7
)

const (
	subjectKeyID       = "2.5.29.14"
	keyUsage           = "2.5.29.15"
	altNames           = "2.5.29.17"
	basicConstraints   = "2.5.29.19"
	nameConstraints    = "2.5.29.30"
	distributionPoints = "2.5.29.31"
	policies           = "2.5.29.32"
	policyMappings     = "2.5.29.33"
	authorityKeyID     = "2.5.29.35"
	policyConstraints  = "2.5.29.36"
	extendedKeyUsage   = "2.5.29.37"
	inhibitAnyPolicy   = "2.5.29.54"
	infoAccess         = "1.3.6.1.5.5.7.1.1"
)

var (
	null      = []byte{0x05, 0}
	trueValue = tagged(tagBoolean, []byte{0xff})
)

func tagged(tag byte, parts ...[]byte) []byte {
	content := slices.Concat(parts...)
	switch length := len(content); {
	case length < 0x80:
		return append([]byte{tag, byte(length)}, content...)
	case length < 0x100:
		return append([]byte{tag, 0x81, byte(length)}, content...)
	default:
		return append([]byte{tag, 0x82, byte(length >> 8), byte(length)}, content...)
	}
}

func sequence(parts ...[]byte) []byte { return tagged(0x30, parts...) }

func text(tag byte, value string) []byte { return tagged(tag, []byte(value)) }

func bits(value []byte) []byte { return tagged(tagBitString, []byte{0}, value) }

func integer(value int) []byte { return must(asn1.Marshal(value)) }

func oid(dotted string) []byte {
	return tagged(tagOID, must(must(x509.ParseOID(dotted)).MarshalBinary()))
}

func commonName(tag byte, value string) []byte {
	return sequence(tagged(tagSet, sequence(oid("2.5.4.3"), text(tag, value))))
}

type extension struct {
	id         string
	isCritical bool
	value      []byte
}

type certificate struct {
	version             int
	serial              []byte
	subject             []byte
	notBefore, notAfter []byte
	key                 *key
	uniqueIDs           []byte
	extensions          []extension
	// The issuer gives its name and its key, unless the next two override them.
	issuer     *certificate
	issuerName []byte
	signer     *key
	// Selects one of the signer's algorithms. The first is the usual one.
	algorithm int
	// These change the encoding before and after it is signed.
	damageBody, damageWhole func([]byte) []byte
	encoded                 []byte
}

func (c *certificate) remove(id string) {
	c.extensions = slices.DeleteFunc(slices.Clone(c.extensions), func(e extension) bool { return e.id == id })
}

func (c *certificate) set(id string, isCritical bool, value []byte) {
	c.remove(id)
	c.extensions = append(c.extensions, extension{id, isCritical, value})
}

func (c *certificate) encode() []byte {
	if c.encoded != nil {
		return c.encoded
	}
	signer := c.issuer.key
	if c.signer != nil {
		signer = c.signer
	}
	issuerName := c.issuer.subject
	if c.issuerName != nil {
		issuerName = c.issuerName
	}
	algorithm := signer.algorithms[c.algorithm%len(signer.algorithms)]
	var version, extensions []byte
	if c.version != 1 {
		version = tagged(constructed|0, integer(c.version-1))
	}
	for _, e := range c.extensions {
		var critical []byte
		if e.isCritical {
			critical = trueValue
		}
		extensions = append(extensions, sequence(oid(e.id), critical, tagged(tagOctetString, e.value))...)
	}
	if extensions != nil {
		extensions = tagged(constructed|3, sequence(extensions))
	}
	validity := sequence(c.notBefore, c.notAfter)
	body := slices.Concat(version, c.serial, algorithm.id, issuerName, validity, c.subject, c.key.info, c.uniqueIDs, extensions)
	if c.damageBody != nil {
		body = c.damageBody(body)
	}
	body = sequence(body)
	c.encoded = sequence(body, algorithm.id, bits(signer.sign(body, algorithm)))
	if c.damageWhole != nil {
		c.encoded = c.damageWhole(c.encoded)
	}
	return c.encoded
}
