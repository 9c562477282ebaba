package agecrypt

var RecipientFingerprint = recipientFingerprint
