apiVersion: v2
name: greeter
description: A web server with one page
version: 1.0.0
