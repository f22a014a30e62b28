module chancery/acceptance/kmip

go 1.25

require github.com/ovh/kmip-go v0.3.3
