apiVersion: v2
name: quorate
description: Highly available network automation; runs tasks on exactly one of N agents
type: application
version: 0.5.0
appVersion: "0.5.0"
