apiVersion: v2
name: quorate
description: Highly available network automation; runs Terraform modules and commands with automatic failover
type: application
version: 0.10.0
appVersion: "0.10.0"
