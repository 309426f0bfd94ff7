module example.com/driver

go 1.22

require example.com/dsync v0.0.0

replace example.com/dsync => ../../../../examples/go
